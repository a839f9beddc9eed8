from celery import Celery
from django.apps import apps
from django.db import OperationalError

app = Celery("notes")
app.config_from_object("django.conf:settings", namespace="CELERY")


@app.task(autoretry_for=[OperationalError], retry_backoff=True, max_retries=10)
def count_words(note_id):
    # Celery imports this module before Django has loaded the models.
    note = apps.get_model("notes.Note").objects.get(id=note_id)
    note.words = len(note.text.split())
    note.save()
