"""APScheduler, which stores its jobs with SQLAlchemy."""

import time
from datetime import UTC, datetime, timedelta

from apscheduler.jobstores.sqlalchemy import SQLAlchemyJobStore
from apscheduler.schedulers.background import BackgroundScheduler


def remind(drink):
    assert drink == "tea"
    print("answered")


scheduler = BackgroundScheduler(jobstores={"default": SQLAlchemyJobStore("sqlite:///jobs.db")}, timezone="UTC")
scheduler.start()
scheduler.add_job(remind, "interval", args=["tea"], seconds=1, id="repeated", replace_existing=True)
while True:
    scheduler.add_job(remind, "date", args=["tea"], run_date=datetime.now(UTC) + timedelta(seconds=2))
    time.sleep(1)
