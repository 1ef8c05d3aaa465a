"""The first page, which counts and stores notes, and the pages that show what has passed the proxy."""

import hashlib

from django.http import HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import render
from django.urls import path

from blog.models import Note


def index(request: HttpRequest) -> HttpResponse:
    if request.method == "POST":
        Note.objects.create(text=request.body.decode())
    return render(request, "index.html", {"notes": Note.objects.count()})


def upload(request: HttpRequest) -> HttpResponse:
    return HttpResponse(hashlib.sha256(request.read()).hexdigest())


def headers(request: HttpRequest) -> HttpResponse:
    return JsonResponse({name.lower(): value for name, value in request.headers.items()})


def client(request: HttpRequest) -> HttpResponse:
    return HttpResponse(request.META["REMOTE_ADDR"])


urlpatterns = [path("", index), path("upload", upload), path("headers", headers), path("client", client)]
