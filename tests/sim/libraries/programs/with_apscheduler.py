"""APScheduler, which stores its job with SQLAlchemy."""

from apscheduler.jobstores.sqlalchemy import SQLAlchemyJobStore
from apscheduler.schedulers.blocking import BlockingScheduler

scheduler = BlockingScheduler(jobstores={"default": SQLAlchemyJobStore("sqlite:///jobs.db")}, timezone="UTC")


def tick():
    assert len(scheduler.get_jobs()) == 1
    print("answered")


scheduler.add_job(tick, "interval", seconds=1, id="tick", replace_existing=True)
scheduler.start()
