// An OpenID provider for the tests: `oidc-provider` with a form that asks for no password. The form's
// fields become the person's claims. The library's own form loads a font from another host.
//
//   node provider.js PORT REDIRECT_URI SECRET_FILE id-token|userinfo|signed-userinfo
//
// The last argument says where the claims are. The claim `fault` spoils the person's UserInfo.

import { generateKeyPairSync, randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import Provider from "oidc-provider";

const FORM = `<!doctype html><meta charset="utf-8"><title>Provider</title><link rel="icon" href="data:,">
<form method="post">
<label>Subject <input name="subject"></label> <label>Name <input name="name"></label>
<label>Groups <input name="groups"></label> <label>Claims <input name="claims" value="{}"></label>
<button>Continue</button></form>`;

const [port, redirectUri, secretFile, delivery] = process.argv.slice(2);
/** The claims of each subject's last sign-in. */
const claims = new Map();
const key = generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" });
const client = { client_id: "spillway", client_secret: readFileSync(secretFile, "utf8"), redirect_uris: [redirectUri] };
if (delivery === "signed-userinfo") client.userinfo_signed_response_alg = "RS256";
const provider = new Provider(`http://localhost:${port}`, {
  clients: [client],
  claims: {
    openid: ["sub"],
    profile: ["preferred_username", "name", "upn", "hd", "hasgroups"],
    email: ["email", "email_verified"],
    groups: ["groups"],
    eduperson_entitlement: ["eduperson_entitlement"],
  },
  conformIdTokenClaims: delivery !== "id-token",
  cookies: { keys: [randomUUID()] },
  features: { devInteractions: { enabled: false }, jwtUserinfo: { enabled: true } },
  findAccount: (_, accountId) => ({ accountId, claims: () => claims.get(accountId) }),
  jwks: { keys: [key] },
  pkce: { required: () => true },
});
provider.use(async (context, next) => {
  await next();
  if (context.oidc?.route !== "userinfo") return;
  const fault = claims.get(context.oidc.accessToken?.accountId)?.fault;
  if (typeof fault === "number") context.status = fault;
  if (fault === "subject") context.body = { ...context.body, sub: "another" };
  if (fault === "silence") await new Promise(() => {});
});
const answerProtocol = provider.callback();

async function interact(request, response) {
  const { params } = await provider.interactionDetails(request, response);
  if (request.method === "GET") return response.setHeader("content-type", "text/html").end(FORM);
  const fields = new URLSearchParams(await text(request));
  const accountId = fields.get("subject");
  const groups = fields.get("groups").split(",").filter(Boolean);
  const further = JSON.parse(fields.get("claims"));
  claims.set(accountId, { sub: accountId, preferred_username: fields.get("name"), groups, ...further });
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  const result = { login: { accountId }, consent: { grantId: await grant.save() } };
  await provider.interactionFinished(request, response, result);
}

createServer((request, response) => {
  if (request.url.startsWith("/interaction/")) interact(request, response);
  else answerProtocol(request, response);
}).listen(port, "127.0.0.1", () => console.log("listening"));
