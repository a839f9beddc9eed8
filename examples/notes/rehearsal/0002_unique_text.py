from django.db import migrations, models


# Passes on an empty database, and fails as soon as two notes have the same text.
class Migration(migrations.Migration):
    dependencies = [("notes", "0001_initial")]
    operations = [migrations.AddConstraint("note", models.UniqueConstraint(fields=["text"], name="unique_text"))]
