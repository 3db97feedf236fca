// An OpenID Connect provider for integration/suites/oidc/run, built on the package oidc-provider.
//
//   node provider.mjs serve PORT          serves with a new RSA key, using provider.crt and provider.key
//   node provider.mjs login PORT ACCOUNT  signs in with the authorization code flow and prints the ID token
import { createHash, generateKeyPairSync, randomUUID } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:https';

const [command, port, account] = process.argv.slice(2);
const issuer = `https://127.0.0.1:${port}`;
const client = { client_id: 'trierarch', redirect_uri: 'http://127.0.0.1/callback' };

async function serve() {
  const { default: Provider } = await import('oidc-provider');
  const key = generateKeyPairSync('rsa', { modulusLength: 2048 }).privateKey.export({ format: 'jwk' });
  const provider = new Provider(issuer, {
    clients: [{ client_id: client.client_id, redirect_uris: [client.redirect_uri], token_endpoint_auth_method: 'none' }],
    jwks: { keys: [key] },
    cookies: { keys: [randomUUID()] },
    claims: { openid: ['sub'], email: ['email', 'email_verified'], groups: ['groups'] },
    conformIdTokenClaims: false,
    findAccount: (_context, sub) => ({
      accountId: sub,
      claims: () => ({ sub, email: `${sub}@example.com`, email_verified: sub !== 'unverified', groups: ['developers'] }),
    }),
  });
  const tls = { cert: readFileSync('provider.crt'), key: readFileSync('provider.key') };
  createServer(tls, provider.callback()).listen(Number(port), '127.0.0.1');
}

async function login() {
  const cookies = new Map();
  /** @type {(url: string, form?: Record<string, string>) => Promise<string>} */
  const follow = async (url, form) => {
    const headers = { cookie: [...cookies].map((pair) => pair.join('=')).join('; ') };
    const request = form ? { method: 'POST', body: new URLSearchParams(form) } : {};
    const response = await fetch(new URL(url, issuer), { ...request, headers, redirect: 'manual' });
    for (const cookie of response.headers.getSetCookie()) {
      const [name, value] = cookie.split(/[=;]/);
      cookies.set(name, value);
    }
    const target = response.headers.get('location');
    if (target === null) throw new Error(`${url}: ${response.status} ${await response.text()}`);
    return target;
  };
  const code_verifier = randomUUID() + randomUUID();
  const code_challenge = createHash('sha256').update(code_verifier).digest('base64url');
  const query = { ...client, response_type: 'code', scope: 'openid email groups', code_challenge, code_challenge_method: 'S256' };
  let location = await follow(`/auth?${new URLSearchParams(query)}`);
  location = await follow(await follow(location, { prompt: 'login', login: account, password: 'any' }));
  location = await follow(await follow(location, { prompt: 'consent' }));
  const code = new URL(location).searchParams.get('code') ?? '';
  const body = new URLSearchParams({ ...client, grant_type: 'authorization_code', code, code_verifier });
  const tokens = await (await fetch(`${issuer}/token`, { method: 'POST', body })).json();
  if (!tokens.id_token) throw new Error(JSON.stringify(tokens));
  console.log(tokens.id_token);
}

await (command === 'serve' ? serve() : login());
