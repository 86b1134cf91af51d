"""``examples/till`` in two browsers. It needs no npm packages."""

import pytest

from tests.browser.support import browser_at
from tests.mesh.extensions.observe.web.browser import CHROMIUM
from tests.test_till_example import running_shop

pytestmark = [pytest.mark.skipif(CHROMIUM is None, reason="needs Chromium"), pytest.mark.slow, pytest.mark.posix]

TEA = "#products [data-id=tea]"


async def retype(tab, field, text):
    await tab.focus(f"[name={field}]")
    await tab.evaluate("document.activeElement.select()")
    await tab.type(text)


async def test_an_open_form_keeps_its_text_while_a_till_sells_and_changes_the_price(tmp_path):
    async with (
        running_shop(tmp_path / "data") as pages,
        browser_at(pages[0].url, tmp_path) as office,
        browser_at(pages[1].url, tmp_path) as till,
    ):
        await office.use(f"{TEA} button")
        await retype(office, "name", "<b>Green")

        await till.use("#tiles [data-id=tea]")
        await till.use(f"{TEA} button")
        await retype(till, "price", "cheap")
        await till.press("Enter")
        await till.shows("#error", "Enter a price")
        await retype(till, "price", "2.50")
        await till.press("Enter")
        await office.shows("#meanwhile", "the price is now 2.50, the stock is now 39")
        await office.shows("#newest li", "till-1")

        await office.type(" tea</b>")
        await office.press("Enter")
        await till.shows("#tiles span", "<b>Green tea</b>")
        await till.shows(TEA, "Price by till-1")
        await office.use("#undo", "Undo editing <b>Green tea</b>")
        await till.shows(f"{TEA} span", "Tea")
        await till.shows(TEA, "39 in stock")

        await office.resize(320)
        assert await office.evaluate("document.documentElement.scrollWidth <= innerWidth")
