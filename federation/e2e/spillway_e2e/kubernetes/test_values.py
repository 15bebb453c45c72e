"""What the Helm chart makes of its values, without a cluster."""

import json
import subprocess
import unittest
from typing import Any

from spillway_e2e.kubernetes.test_chart import CHART


def render(*flags: str) -> subprocess.CompletedProcess[str]:
    command = ["helm", "template", "berlin", str(CHART), "--namespace=spillway", "--set=image=i,engine.namespace=ml"]
    return subprocess.run([*command, *flags], capture_output=True, text=True, check=False)


class Values(unittest.TestCase):
    def objects(self, kind: str, values: dict[str, object]) -> dict[str, Any]:
        """The rendered objects of a kind, by name."""
        rendered = render(*(f"--set-json={key}={json.dumps(value)}" for key, value in values.items()))
        self.assertEqual(rendered.returncode, 0, rendered.stderr)
        to_json = ["kubectl", "annotate", "--local", "--filename=-", "a=b", '--output=jsonpath={@}{"\\n"}']
        objects = map(json.loads, subprocess.check_output(to_json, input=rendered.stdout, text=True).splitlines())
        return {it["metadata"]["name"]: it for it in objects if it["kind"] == kind}

    def test_a_wrong_value_is_refused_by_its_name(self) -> None:
        cases = {
            "site.trust=provn": "trust",
            "store.storage.storageClass=fast": "storageClass",
            "controller.resources.request.cpu=1": "request",
            "engines.a40.sharedClaim=work": "engines.a40.sharedClaim",
            "web.ingress.appsDomain=apps.test": "web.ingress.host",
            "engine.maxNodes=0": "maxNodes",
            "engines.a40.declar=a40:8": "declar",
            "engines.A_40.declare=a40:8": "A_40",
            "engines.kubernetes.declare=a40:8": "engines.kubernetes",
            f"engines.{'a' * 40}.declare=a40:8": "52 characters",
            "engines.a40.namespace=spillway": "engines.a40",
            "engine.guestNamespace=spillway": "the site's keys",
            "engine.accounts.vision.namespace=spillway": "the site's keys",
            "imagePullSecrets[0].name=registry,engine.template=words": "engine.template",
        }
        for value, name in cases.items():
            with self.subTest(value):
                rendered = render(f"--set={value}")
                self.assertEqual(rendered.returncode, 1)
                self.assertIn(name, rendered.stderr)

    def test_the_engine_mounts_the_registry_secrets_that_its_flags_name(self) -> None:
        accounts = {"@giga": {"registrySecret": "hub"}}
        sets = self.objects("StatefulSet", {"engine.registrySecret": "hub", "engine.accounts": accounts})
        pod = sets["berlin-engine"]["spec"]["template"]["spec"]
        [engine] = pod["containers"]
        [folder] = [it["mountPath"] for it in engine["volumeMounts"] if it["name"] == "registry-logins"]
        [[source]] = [it["projected"]["sources"] for it in pod["volumes"] if it["name"] == "registry-logins"]
        self.assertEqual(source["secret"], {"name": "hub", "items": [{"key": ".dockerconfigjson", "path": "hub"}]})
        self.assertIn(f"--registry-auth={folder}/hub", engine["args"])
        self.assertIn(f"--account-registry-auth=@giga={folder}/hub", engine["args"])

    def test_an_apps_domain_gets_a_wildcard_rule_and_its_certificate(self) -> None:
        ingress = {"host": "gpu.test", "appsDomain": "apps.test", "appsTlsSecret": "apps"}
        spec = self.objects("Ingress", {"web.ingress": ingress})["berlin-web"]["spec"]
        self.assertEqual([rule["host"] for rule in spec["rules"]], ["gpu.test", "*.apps.test"])
        self.assertEqual(spec["tls"][1], {"hosts": ["*.apps.test"], "secretName": "apps"})
        pod = self.objects("StatefulSet", {"web.ingress": ingress})["berlin-web"]["spec"]["template"]["spec"]
        self.assertIn("--apps-domain=apps.test", pod["containers"][0]["args"])

    def test_own_annotations_keep_the_limits_of_ingress_nginx_lifted(self) -> None:
        ingress = {"host": "gpu.test", "annotations": {"team": "ml"}}
        annotations = self.objects("Ingress", {"web.ingress": ingress})["berlin-web"]["metadata"]["annotations"]
        self.assertEqual([annotations["team"], annotations["nginx.ingress.kubernetes.io/proxy-body-size"]], ["ml", "0"])

    def test_a_channel_adds_a_sender_with_its_own_token(self) -> None:
        flags = ["--webhook-url-file=/hook/url"]
        sets = self.objects("StatefulSet", {"notify": {"channel": "webhook", "flags": flags}})
        pod = sets["berlin-notify"]["spec"]["template"]["spec"]
        self.assertEqual(pod["containers"][0]["args"], flags)
        [[source]] = [it["projected"]["sources"] for it in pod["volumes"] if it["name"] == "token"]
        self.assertEqual(source["secret"]["name"], "berlin-notify")
        self.assertIn("notify.flags", render("--set=notify.channel=mail").stderr)

    def test_a_component_overrides_the_common_pod_settings(self) -> None:
        own = {"podAnnotations": {"own": "1"}, "tolerations": [], "securityContext": {"readOnlyRootFilesystem": False}}
        common = {"fixedUser": False, "podAnnotations": {"common": "1"}, "tolerations": [{"operator": "Exists"}]}
        sets = self.objects("StatefulSet", {**common, "engines.a40": own})
        self.assertEqual(len(sets), 5)
        for name, stateful_set in sets.items():
            pod = stateful_set["spec"]["template"]
            [container] = pod["spec"]["containers"]
            is_common = name != "berlin-engine-a40"
            self.assertIn("common", pod["metadata"]["annotations"])
            self.assertEqual("own" not in pod["metadata"]["annotations"], is_common)
            self.assertEqual("tolerations" in pod["spec"], is_common)
            self.assertEqual(container["securityContext"]["readOnlyRootFilesystem"], is_common)
            self.assertNotIn("runAsUser", pod["spec"]["securityContext"])
            self.assertIn("memory", container["resources"]["requests"])

    def test_pull_secrets_reach_each_template_but_a_guest_template_with_its_own(self) -> None:
        template = "spec: {template: {spec: {imagePullSecrets: [{name: own}]}}}"
        values: dict[str, object] = {
            "imagePullSecrets": [{"name": "site"}],
            "engine.guestTemplate": {},
            "engines.a40": {"template": template, "guestTemplate": template},
            "engines.t4.guestTemplate": "",
        }
        files = self.objects("ConfigMap", values)["berlin-chart"]["data"]
        secrets = {
            name: [secret["name"] for secret in json.loads(text)["spec"]["template"]["spec"]["imagePullSecrets"]]
            for name, text in files.items()
            if name.endswith(".yaml")
        }
        expected = {
            "template.yaml": ["site"],
            "guestTemplate.yaml": ["site"],
            "engine-a40.template.yaml": ["own", "site"],
            "engine-a40.guestTemplate.yaml": ["own"],
            "engine-t4.template.yaml": ["site"],
        }
        self.assertEqual(secrets, expected)

    def test_network_policies_can_be_turned_off(self) -> None:
        self.assertEqual(len(self.objects("NetworkPolicy", {})), 1)
        self.assertEqual(self.objects("NetworkPolicy", {"networkPolicy.enabled": False}), {})
