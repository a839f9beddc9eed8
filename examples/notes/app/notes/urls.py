from django.conf import settings
from django.core.cache import cache
from django.http import JsonResponse
from django.urls import path

from .models import Note
from .tasks import count_words


def notes(request):
    if request.method == "POST":
        note = Note.objects.create(text=request.POST.get("text", ""))
        count_words.delay(note.id)
        return JsonResponse({"id": note.id}, status=201)

    cache.add("visits", 0, timeout=None)
    newest = Note.objects.order_by("-id").values("text", "words")[:100]
    return JsonResponse({"title": settings.TITLE, "visits": cache.incr("visits"), "notes": list(newest)})


def health(request):
    return JsonResponse({})


urlpatterns = [path("", notes), path("health", health)]
