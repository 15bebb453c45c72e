"""The dialogs of the pages of nodes and jobs."""

from playwright.sync_api import Locator, Page, expect

from spillway_e2e.browser.sites import WebServer, run_job
from spillway_e2e.browser.visitor import Visitor
from spillway_e2e.harness import Site

TAB_STOPS_MAX = 40


def press_by_keyboard(page: Page, button: Locator) -> None:
    expect(button).to_be_visible()
    for _ in range(TAB_STOPS_MAX):
        if button.evaluate("(it) => it === document.activeElement"):
            break
        page.keyboard.press("Tab")
    expect(button).to_be_focused()
    page.keyboard.press("Enter")


def confirm_by_keyboard(page: Page, command: str) -> None:
    dialog = page.get_by_role("dialog")
    expect(dialog.locator("pre")).to_have_text(command)
    press_by_keyboard(page, dialog.get_by_role("button", name="Confirm"))
    expect(dialog).to_be_hidden()


def test_a_node_is_drained_and_resumed_by_keyboard(admin: Visitor, site: Site) -> None:
    page = admin.visit("/nodes/n1")
    press_by_keyboard(page, page.get_by_role("button", name="Drain"))
    page.keyboard.type("new fans")
    confirm_by_keyboard(page, "federation node drain n1 --reason='new fans'")
    expect(page.locator("h1")).to_have_text("n1 is out of service: new fans.")
    assert site.node_states()["n1"] != "ready"

    press_by_keyboard(page, page.get_by_role("button", name="Resume"))
    confirm_by_keyboard(page, "federation node resume n1")
    expect(page.locator("h1")).to_contain_text("n1 is in service")
    assert site.node_states()["n1"] == "ready"


def test_an_ended_job_is_resumed_from_its_checkpoint(admin: Visitor, site: Site) -> None:
    script = "echo >>ckpt; echo step $(wc -l <ckpt); touch $SPILLWAY_CHECKPOINT_FILE"
    job = run_job(site, "saver", script, "--checkpoint=ckpt", "--account=staff")
    site.run("job", "wait", job)
    page = admin.visit(f"/jobs/{job}")
    page.get_by_role("link", name="Run again").click()
    expect(page.get_by_label("The earlier job")).to_contain_text("To continue from the last checkpoint")
    admin.visit(f"/jobs/{job}")
    page.get_by_role("button", name="Resume job").click()
    confirm_by_keyboard(page, f"federation job rerun --resume {job}")
    expect(page.locator("#log-streams")).to_contain_text("step 2")


def withheld_gpus(site: Site) -> list[str]:
    return [f"{gpu['node']}/{gpu['index']}" for gpu in site.items("gpu", "ls") if gpu["withheld"]]


def test_a_gpu_is_quarantined_and_released_by_keyboard(admin: Visitor, site: Site) -> None:
    page = admin.visit("/nodes/n2")
    card = page.locator("#gpu-3")
    press_by_keyboard(page, card.get_by_role("button", name="Quarantine"))
    page.keyboard.type("runs hot")
    confirm_by_keyboard(page, "federation gpu quarantine n2 3 --why='runs hot'")
    expect(card.locator(".state").first).to_have_text("quarantined")
    expect(card).to_contain_text("runs hot")
    assert withheld_gpus(site) == ["n2/3"]

    press_by_keyboard(page, card.get_by_role("button", name="Release"))
    confirm_by_keyboard(page, "federation gpu release n2 3")
    expect(card.get_by_role("button", name="Quarantine")).to_be_visible()
    assert withheld_gpus(site) == []


def test_the_focus_stays_at_the_button_after_an_action(admin: Visitor) -> None:
    page = admin.visit("/nodes/n1")
    press_by_keyboard(page, page.get_by_role("button", name="Drain"))
    confirm_by_keyboard(page, "federation node drain n1")
    expect(page.get_by_role("button", name="Resume")).to_be_visible()
    assert page.evaluate("document.activeElement.textContent.slice(0, 20)") == "Resume"


def test_a_dialog_keeps_its_input_while_the_server_is_away(admin: Visitor, server: WebServer) -> None:
    admin.expects_failed_requests = True
    page = admin.visit("/nodes/n1")
    page.get_by_role("button", name="Drain").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Reason").fill("typed once")
    with server.stopped():
        dialog.get_by_role("button", name="Confirm").click()
        expect(dialog.get_by_role("alert")).to_contain_text("It is safe to confirm again.")
    dialog.get_by_role("button", name="Confirm").click()
    expect(page.locator("h1")).to_have_text("n1 is out of service: typed once.")


def test_a_refusal_appears_in_the_dialog_with_its_hint_and_keeps_the_input(admin: Visitor, site: Site) -> None:
    admin.expects_failed_requests = True
    page = admin.visit("/nodes/n1")
    page.get_by_role("button", name="Drain").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Reason").fill("typed once")
    admin.context.clear_cookies()
    dialog.get_by_role("button", name="Confirm").click()
    expect(dialog.get_by_role("alert")).to_contain_text("sign in again in another tab", ignore_case=True)
    expect(page.locator("#connection")).to_contain_text("The session has ended.")
    expect(dialog.get_by_label("Reason")).to_have_value("typed once")
    assert site.node_states()["n1"] == "ready"


def test_a_secret_is_set_changed_and_removed(admin: Visitor, site: Site) -> None:
    page = admin.visit("/secrets")
    page.wait_for_load_state("networkidle")
    page.get_by_label("Name", exact=True).fill("PAGE_TOKEN")
    page.get_by_label("Value").fill("two\nlines")
    page.get_by_role("button", name="Save").click()
    expect(page.locator("#secret-table")).to_contain_text("PAGE_TOKEN")
    expect(page.get_by_label("Value")).to_have_value("")
    job = run_job(site, "reader", 'echo "$PAGE_TOKEN"', "--secret=PAGE_TOKEN", "--account=staff")
    site.run("job", "wait", job)
    assert site.run("job", "logs", job) == "two\nlines\n"

    page.get_by_role("button", name="Change").click()
    page.get_by_label("Or a file").set_input_files({"name": "key", "mimeType": "text/plain", "buffer": b"changed"})
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_label("Name", exact=True)).to_have_value("")
    job = site.run("job", "rerun", job, "-o", "name").strip()
    site.run("job", "wait", job)
    assert site.run("job", "logs", job) == "changed\n"

    page.get_by_role("button", name="Remove").click()
    confirm_by_keyboard(page, "federation secret rm PAGE_TOKEN --account staff")
    expect(page.locator("#no-secrets")).to_be_visible()
