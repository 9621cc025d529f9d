// Sign-in through an OpenID provider: authorization code flow with PKCE.

import * as client from "openid-client";
import { log } from "./log.ts";
import { Refusal } from "./api-error.ts";
import type { OidcSettings } from "./shared-settings.ts";

/** The provider redirects the browser to this path, which the administrator registers there. */
export const CALLBACK = "/api/session/oidc/callback";

interface Begun {
  /** The provider's page. */
  url: URL;
  /** The browser keeps them in a cookie until the person comes back from the provider. */
  secrets: string;
}

let known: { key: string; provider: Promise<client.Configuration> } | undefined;

/** Reads the provider's description once. */
function providerOf(settings: OidcSettings): Promise<client.Configuration> {
  const key = JSON.stringify(settings);
  if (known?.key !== key) {
    const { issuer, client_id, client_secret } = settings;
    // Works without TLS only if the administrator has set an http address, for tests.
    const options = issuer.startsWith("http:") ? { execute: [client.allowInsecureRequests] } : {};
    const provider = client.discovery(
      new URL(issuer),
      client_id,
      client_secret,
      undefined,
      options,
    );
    provider.catch(() => (known = undefined));
    known = { key, provider };
  }
  return known.provider;
}

export async function begin(settings: OidcSettings, origin: string): Promise<Begun> {
  const provider = await providerOf(settings).catch((error) => {
    log.error("the OpenID provider does not answer", { issuer: settings.issuer, error });
    throw new Refusal(503, "provider-away", "The sign-in service does not answer.");
  });
  const [verifier, state, nonce] = [
    client.randomPKCECodeVerifier(),
    client.randomState(),
    client.randomNonce(),
  ];
  const url = client.buildAuthorizationUrl(provider, {
    redirect_uri: origin + CALLBACK,
    scope: settings.scope,
    code_challenge: await client.calculatePKCECodeChallenge(verifier),
    code_challenge_method: "S256",
    state,
    nonce,
  });
  return { url, secrets: [verifier, state, nonce].join("~") };
}

/** The user name and the identity of the person who comes back from the provider. */
export async function finish(
  settings: OidcSettings,
  url: URL,
  secrets: string,
): Promise<{ name: string; identity: string }> {
  const { name, identity, sources } = await identify(settings, url, secrets).catch((error) => {
    log.warn("a sign-in through the OpenID provider failed", { error });
    throw new Refusal(403, "provider-refused", "The sign-in was not completed.");
  });
  if (!sources.some((claims) => isAdmitted(settings, claims))) {
    log.info("sign-in refused, no admitted group or domain", { user: name, identity });
    throw new Refusal(403, "not-admitted", "You have no access here. Ask your administrator.");
  }
  // A mail address becomes a name: anna@example.org is anna-example.org.
  return { name: name.replace(/[^A-Za-z0-9._-]/g, "-"), identity };
}

type Claims = Record<string, unknown>;

async function identify(settings: OidcSettings, url: URL, secrets: string) {
  const [pkceCodeVerifier, expectedState, expectedNonce] = secrets.split("~");
  const provider = await providerOf(settings);
  const tokens = await client.authorizationCodeGrant(provider, url, {
    pkceCodeVerifier,
    expectedState,
    expectedNonce,
  });
  const claims = tokens.claims();
  if (!claims) throw new Error("the provider sent no id token");
  const sources: Claims[] = [claims];
  // Many providers send name, groups and mail address only as user info.
  const isComplete = settings.user_claim in claims && isAdmitted(settings, claims);
  if (!isComplete && provider.serverMetadata().userinfo_endpoint) {
    sources.push(await client.fetchUserInfo(provider, tokens.access_token, claims.sub));
  }
  const name = sources.map((one) => one[settings.user_claim]).find(Boolean);
  if (typeof name !== "string") {
    throw new Error(`the provider sent no text as ${settings.user_claim}`);
  }
  return { name, identity: `${claims.iss} ${claims.sub}`, sources };
}

/** Anybody can have an account at a public provider, so an account alone is not enough. */
export function isAdmitted(
  { groups, groups_claim, domains }: Pick<OidcSettings, "groups" | "groups_claim" | "domains">,
  claims: Claims,
): boolean {
  const own = [claims[groups_claim]].flat();
  if (groups.some((group) => own.includes(group))) return true;
  const { email, email_verified } = claims;
  // Amazon Cognito sends a text.
  if (typeof email !== "string" || String(email_verified) !== "true") return false;
  return domains.some((domain) => email.toLowerCase().endsWith(`@${domain.toLowerCase()}`));
}
