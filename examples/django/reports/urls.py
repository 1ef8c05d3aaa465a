from django.http import Http404, HttpRequest, HttpResponse, JsonResponse
from django.tasks import TaskResultStatus, default_task_backend
from django.tasks.exceptions import TaskResultDoesNotExist
from django.urls import path
from django.views.decorators.http import require_POST

from . import tasks


@require_POST
def order_report(request: HttpRequest, number: int) -> HttpResponse:
    return HttpResponse(tasks.build_report.enqueue(number).id, content_type="text/plain", status=202)


@require_POST
def order_crash(request: HttpRequest) -> HttpResponse:
    return HttpResponse(tasks.crash.enqueue().id, content_type="text/plain", status=202)


def show_result(request: HttpRequest, id: str) -> HttpResponse:
    try:
        result = default_task_backend.get_result(id)
    except TaskResultDoesNotExist as error:
        raise Http404 from error
    value = result.return_value if result.status == TaskResultStatus.SUCCESSFUL else None
    errors = [error.exception_class.__name__ for error in result.errors]
    return JsonResponse({"status": result.status, "value": value, "attempts": result.attempts, "errors": errors})


urlpatterns = [
    path("up", lambda request: HttpResponse()),
    path("reports/<int:number>", order_report),
    path("crash", order_crash),
    path("results/<str:id>", show_result),
]
