"""One site with three real providers: `default` has its claims in the ID token, `campus` only in UserInfo, and
`grid` in signed UserInfo."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest
from playwright.sync_api import Page, expect

from spillway_e2e.browser.sign_on import answer_provider, expect_user, running_login, start_provider, write_secret
from spillway_e2e.browser.sites import PATIENCE_SECONDS, WebServer, add_node, running_site
from spillway_e2e.browser.visitor import Visitor
from spillway_e2e.harness import Site

DELIVERIES = {"default": "id-token", "campus": "userinfo", "grid": "signed-userinfo"}
OPTICS = "urn:geant:example.org:group:optics"


@dataclass(frozen=True)
class Portal:
    site: Site
    url: str
    issuers: list[str]


@pytest.fixture(scope="module")
def portal() -> Iterator[Portal]:
    with running_site("hub") as site:
        secrets = {name: write_secret(site, name) for name in DELIVERIES}
        server = WebServer.shared(site, *(f"--oidc-secret-file={name}={file}" for name, file in secrets.items()))
        issuers = []
        for name, delivery in DELIVERIES.items():
            redirect_uri = f"{server.url}/auth/callback/{name}".removesuffix("/default")
            issuers.append(start_provider(site, secrets[name], redirect_uri, delivery))
            site.run("sso", "set", f"--provider={name}", f"--issuer={issuers[-1]}", "--client-id=spillway")
        for line in [
            "set --label=Acme --account=acme",
            "set --provider=campus --max-role=submitter --account=uni",
            "set --provider=campus --label=University",
            "set --provider=grid --groups-claim=eduperson_entitlement",
            "map ml --role=submitter --account=acme",
            "map sales --role=submitter --account=acme/sales",
            "map ml --provider=campus --role=submitter --account=uni",
            f"map {OPTICS} --provider=grid --subgroups --role=submitter --account=optics",
        ]:
            site.run("sso", *line.split())
        yield Portal(site, server.url, issuers)


@pytest.fixture
def person(visitor: Visitor, portal: Portal) -> Visitor:
    visitor.use(portal.url)
    visitor.origins.update(portal.issuers)
    visitor.expects_failed_requests = True
    return visitor


def sign_in(person: Visitor, label: str, subject: str, groups: str, /, **claims: object) -> Page:
    """The subject is also the user name at the provider."""
    person.page.goto("about:blank")
    person.context.clear_cookies()
    page = person.visit("/login")
    page.get_by_role("link", name=f"Sign in with {label}").click()
    answer_provider(page, subject, subject, groups, **claims)
    return page


def log_in(person: Visitor, site: Site, label: str, subject: str, folder: Path) -> str:
    """Logs a member of `ml` and `sales` in at the command line. Returns the flag that selects its context."""
    folder.mkdir(exist_ok=True)
    person.context.clear_cookies()
    with running_login(site, person.url, folder) as login:
        person.page.goto(login.link)
        person.page.get_by_role("button", name=f"Confirm with {label}").click()
        answer_provider(person.page, subject, subject, "ml,sales")
        assert login.process.wait(PATIENCE_SECONDS) == 0
    return f"--config={login.config}"


def expect_refusal(page: Page, text: str) -> None:
    expect(page.get_by_role("alert")).to_contain_text(text)


def test_the_same_subject_and_group_at_two_providers_share_no_account(
    person: Visitor, portal: Portal, tmp_path: Path
) -> None:
    site = portal.site
    add_node(site, "n1")
    employee = log_in(person, site, "Acme", "ada", tmp_path / "employee")
    student = log_in(person, site, "University", "ada", tmp_path / "student")
    users = [json.loads(site.run(config, "user", "whoami", "-o", "json")) for config in (employee, student)]
    assert {it["user"]: it["accounts"] for it in users} == {"ada": ["acme", "acme/sales"], "ada-2": ["uni"]}
    for own, other, account in [(employee, student, "acme"), (student, employee, "uni")]:
        submit = ["job", "run", "-o", "name", f"--account={account}", "--", "true"]
        job = site.run(own, *submit).strip()
        assert f"there is no account {account}" in site.call(other, *submit).stderr
        assert "error[not-found]" in site.call(other, "job", "show", job).stderr
    assert "acme" not in site.run(student, "sso", "show", "-o", "json")

    site.run("sso", "unmap", "ml", "--provider=campus")
    site.run("sso", "map", "ml", "--provider=campus", "--role=submitter", "--account=uni")
    assert site.call(student, "job", "ls").returncode != 0
    site.run(employee, "job", "ls")


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("map x --provider=campus --role=submitter --account=acme", "may not grant the account acme"),
        ("map x --provider=campus --role=admin", "may not grant the role admin"),
        ("map x --provider=campus --role=viewer", "for all accounts"),
        ("map x --provider=kampus --role=viewer", "no provider `kampus`"),
        ("set --provider=campus --account=other", "may not grant the account uni"),
        ("set --provider=kampus --label=x", "needs --issuer and --client-id"),
        ("unset --provider=kampus", "no provider `kampus`"),
        ("unset --provider=", "a value is required"),
        ("unmap sales --provider=campus", "has no mapping"),
    ],
)
def test_a_wrong_setting_changes_nothing(portal: Portal, line: str, message: str) -> None:
    before = portal.site.run("sso", "show")
    assert message in portal.site.call("sso", *line.split()).stderr
    assert portal.site.run("sso", "show") == before


def test_a_failure_of_userinfo_takes_no_rights_and_an_answer_without_groups_does(
    person: Visitor, portal: Portal, tmp_path: Path
) -> None:
    config = log_in(person, portal.site, "University", "lise", tmp_path)
    faults = {503: "status 503", 401: "status 401", "subject": "not that of the ID token", "silence": "cannot reach"}
    for fault, cause in faults.items():
        expect_refusal(sign_in(person, "University", "lise", "ml", fault=fault), cause)
        portal.site.run(config, "job", "ls")
    expect_refusal(sign_in(person, "University", "lise", ""), "No group of lise has access")
    assert portal.site.call(config, "job", "ls").returncode != 0


def test_groups_in_the_id_token_need_no_userinfo(person: Visitor) -> None:
    expect_user(sign_in(person, "Acme", "max", "ml", fault=401), "max", "submitter")


def test_unreadable_groups_and_a_typo_take_no_rights(person: Visitor, portal: Portal, tmp_path: Path) -> None:
    config = log_in(person, portal.site, "Acme", "otto", tmp_path)
    expect_refusal(sign_in(person, "Acme", "otto", "", hasgroups=True), "omits your groups")
    expect_refusal(sign_in(person, "Acme", "otto", "", groups={"ml": 1}), "cannot read your groups")
    assert "new issuer does not work" in portal.site.call("sso", "set", f"--issuer={portal.issuers[0]}/typo").stderr
    portal.site.run(config, "job", "ls")


def test_signed_userinfo_gives_joined_entitlements_and_names(person: Visitor, portal: Portal) -> None:
    entitlements = f"urn:mace:dir:entitlement:common-lib-terms {OPTICS}:lasers:role=member#login.example.org"
    names = {"preferred_username": "Émilie", "email": "emilie@example.org"}
    expect_user(sign_in(person, "grid", "7", "", eduperson_entitlement=entitlements, **names), "emilie", "submitter")
    shown = portal.site.run("user", "show", "emilie")
    assert all(text in shown for text in names.values()), shown


def test_a_path_matches_and_a_principal_name_names_the_user(person: Visitor) -> None:
    page = sign_in(person, "Acme", "8", "/ml", preferred_username=None, upn="emmy@example.org")
    expect_user(page, "emmy", "submitter")
    expect_user(sign_in(person, "University", "Müller", "/ml"), "mueller", "submitter")


def test_the_refused_person_and_the_admin_see_the_claims(person: Visitor, portal: Portal) -> None:
    page = sign_in(person, "University", "paul", "/ml/interns,<b>`choir`", hd="example.org")
    expect_refusal(page, "the claims groups, hd, preferred_username, sub")
    expect_refusal(page, """has "/ml/interns", "<b>'choir'".""")
    site = portal.site
    site.wait_until("the refusal is audited", lambda: "/ml/interns" in site.run("audit", "ls", "--verb=sso.sign-in"))


@pytest.mark.parametrize("callback", ["?", "/grid?", "/campus?iss=other&"])
def test_a_code_from_another_provider_is_not_passed_on(person: Visitor, callback: str) -> None:
    started = person.context.request.get(f"{person.url}/auth/start?provider=campus", max_redirects=0)
    state = parse_qs(urlsplit(started.headers["location"]).query)["state"][0]
    expect_refusal(person.visit(f"/auth/callback{callback}code=1&state={state}"), "begun at another provider")


def test_a_refused_scope_for_groups_is_left_out_once(person: Visitor) -> None:
    requests = person.context.request
    answer = requests.get(f"{person.url}/auth/start?provider=campus", max_redirects=0)
    for scopes in ["openid profile email groups", "openid profile email"]:
        query = parse_qs(urlsplit(answer.headers["location"]).query)
        assert query["scope"] == [scopes]
        refusal = f"{person.url}/auth/callback/campus?error=invalid_scope&state={query['state'][0]}"
        answer = requests.get(refusal, max_redirects=0)
    assert "sso set --scopes" in answer.text()
