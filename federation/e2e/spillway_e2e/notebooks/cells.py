"""Runs code in JupyterLab's page."""

import re

from playwright.sync_api import Page


def run_cell(page: Page, code: str) -> None:
    """In a new document."""
    page.locator('.jp-LauncherCard[data-category="Notebook"]').first.click()
    page.get_by_text(re.compile(r"\| Idle")).wait_for()
    page.locator(".jp-Cell .cm-content").first.fill(code)
    page.keyboard.press("Shift+Enter")


def await_output(page: Page, text: str) -> None:
    page.locator(".jp-OutputArea-output", has_text=text).wait_for()
