"""schedule, which keeps its jobs in a global."""

import time

import schedule

schedule.every().second.do(print, "answered")
while True:
    assert len(schedule.get_jobs()) == 1
    schedule.run_pending()
    time.sleep(0.5)
