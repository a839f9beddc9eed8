from django.db import models


class Note(models.Model):
    text = models.TextField()
    # Null until the worker has counted the words.
    words = models.IntegerField(null=True)
