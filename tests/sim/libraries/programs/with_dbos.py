"""A workflow of DBOS on SQLite."""

import itertools

from dbos import DBOS

DBOS(config={"name": "shop", "system_database_url": "sqlite:///dbos.db", "application_version": "1"})


@DBOS.step()
def add(one, other):
    return one + other


@DBOS.workflow()
def double(number):
    DBOS.sleep(1)
    return add(number, number)


DBOS.launch()
for number in itertools.count():
    assert double(number) == 2 * number
    print("answered")
