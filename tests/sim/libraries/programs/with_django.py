"""Django with migrations, its ORM and ``runserver``."""

from django.conf import settings
from django.core.management import execute_from_command_line
from django.http import HttpResponse
from django.urls import path

settings.configure(
    SECRET_KEY="test",
    ALLOWED_HOSTS=["*"],
    ROOT_URLCONF=__name__,
    INSTALLED_APPS=["django.contrib.sessions"],
    MIDDLEWARE=["django.middleware.common.CommonMiddleware"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}},
)


def double(request, number):
    from django.contrib.sessions.backends.db import SessionStore

    session = SessionStore()
    session["double"] = 2 * number
    session.create()
    return HttpResponse(SessionStore(session.session_key)["double"])


urlpatterns = [path("double/<int:number>", double)]
# Django records a migration after its commit, so a crash can leave the table without the record.
execute_from_command_line(["manage.py", "migrate", "--fake-initial"])
execute_from_command_line(["manage.py", "runserver", "--noreload", "0.0.0.0:8000"])
