// A real OpenID Connect provider (npm's oidc-provider) on the loopback. It prints its issuer's URL.
// Whoever types an account's name is that account. POST /control sets accounts, redirect URIs and faults.
import { createSign, generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { createServer as createTLSServer } from "node:https";
import Provider from "oidc-provider";

const newKey = () => generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey;
const [key, otherKey] = [newKey(), newKey()];
const control = { accounts: { dana: { groups: ["vision-lab"] } }, redirects: [], fault: null };
// For tests with network namespaces of their own, it takes an address and a PEM file, and speaks TLS.
const [address = "127.0.0.1", pemFile] = process.argv.slice(1);
const pem = pemFile && readFileSync(pemFile);
const server = (pem ? createTLSServer({ key: pem, cert: pem }) : createServer()).listen(0, address);
await once(server, "listening");
const issuer = `${pem ? "https" : "http"}://${address}:${server.address().port}`;

const client = { redirect_uris: ["http://127.0.0.1/login/callback"], application_type: "native" };
const provider = new Provider(issuer, {
  clients: [
    { ...client, client_id: "hostd", client_secret: "a secret: 100% + more" },
    { ...client, client_id: "public", token_endpoint_auth_method: "none" },
  ],
  jwks: { keys: [{ ...key.export({ format: "jwk" }), kid: "one" }] },
  cookies: { keys: ["for tests"] },
  pkce: { required: () => true },
  claims: { email: ["email", "email_verified"], profile: ["preferred_username"], groups: ["groups"] },
  // The built-in pages would fetch a font from the internet.
  features: { devInteractions: { enabled: false } },
  renderError: (context, out) => void (context.body = out),
  findAccount: (_, id) => ({ accountId: id, claims: () => ({ sub: id, preferred_username: id, email: `${id}@uni.example`, email_verified: true, ...control.accounts[id] }) }),
});
const isAllowed = provider.Client.prototype.redirectUriAllowed;
provider.Client.prototype.redirectUriAllowed = function (uri) {
  return control.redirects.includes(uri) || isAllowed.call(this, uri);
};

// A fault changes the claims or the header of the ID token, or the key that signs it.
provider.use(async (context, next) => {
  await next();
  if (!control.fault || !context.body?.id_token) return;
  const { header = {}, claims = {}, is_other_key: isOtherKey } = control.fault;
  const changed = (part, more) => Buffer.from(JSON.stringify({ ...JSON.parse(Buffer.from(part, "base64url")), ...more })).toString("base64url");
  const parts = context.body.id_token.split(".");
  const text = `${changed(parts[0], header)}.${changed(parts[1], claims)}`;
  const signature = header.alg === "none" ? "" : createSign("sha256").update(text).sign(isOtherKey ? otherKey : key, "base64url");
  context.body.id_token = `${text}.${signature}`;
});

async function interact(request, response) {
  const { params } = await provider.interactionDetails(request, response);
  const accountId = new URL(request.url, issuer).searchParams.get("account");
  if (accountId === null) {
    response.setHeader("Content-Type", "text/html");
    return response.end('<!doctype html><link rel="icon" href="data:,"><form><label>Account <input name="account"></label><button>Continue</button></form>');
  }
  if (!accountId) return provider.interactionFinished(request, response, { error: "access_denied", error_description: "the person has declined" });
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  return provider.interactionFinished(request, response, { login: { accountId }, consent: { grantId: await grant.save() } });
}

const answer = provider.callback();
server.on("request", async (request, response) => {
  if (request.url.startsWith("/interaction/")) return interact(request, response).catch((error) => response.writeHead(400).end(String(error)));
  if (request.url !== "/control") return answer(request, response);
  let body = "";
  for await (const piece of request) body += piece;
  Object.assign(control, JSON.parse(body));
  response.end();
});
console.log(issuer);
process.stdin.resume().on("end", () => process.exit());
