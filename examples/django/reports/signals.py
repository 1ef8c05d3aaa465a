from django.db.models.signals import post_save
from django.dispatch import receiver

from .models import Page
from .tasks import index_page


@receiver(post_save, sender=Page)
def update_search(instance: Page, **_: object) -> None:
    """This runs inside the transaction of the request. The task is sent after the commit, so it reads the new title."""
    index_page.using(key=f"index-page-{instance.number}", unique=True).enqueue(instance.number)
