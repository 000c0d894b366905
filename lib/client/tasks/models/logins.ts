/**
 * A credential must stay off the disk, and may have expired by the next replay. So a login is sent in every run. Any
 * other request may have an effect, so it can be neither stored nor repeated if it yields a credential.
 * lib/python/flowbus/_tasks/models/logins.py does the same, and test/support/logins.json has the cases of both.
 */
import { type Json, parseJson } from './json.js';

/** The ends of operations that only hand out a credential. `-` and `_` are left out. */
const LOGIN = new RegExp(
  `/(${[
    '(user|admin|customer)?(log|sign)(in|on)(with\\w+)?',
    'authenticate',
    '(get|issue|generate|obtain|refresh)?(access|id|auth|authorization|session|federation)?token',
    '(auth|token|jwt)/refresh',
    // OpenStack, GitHub's apps, OpenAI, Google and AWS.
    'auth/tokens|installations/\\d+/accesstokens|realtime/clientsecrets|signjwt',
    'assumerole\\w*|(admin)?initiateauth|getcredentialsforidentity',
  ].join('|')})$`,
);
/** These need a secret in the request too. An API key is too little for a session, which may be a sandbox that costs. */
const LOGIN_WITH_SECRET = /(auth(?!or)|login|signin)\w*(\/[^/]*)?$/;
const LOGIN_WITH_PASSWORD = /(session|token)\w*(\/[^/]*)?$/;
const CHANGE_OF_ACCOUNT = /signup|regist|reset|change|update|revoke|logout|\/(users|password)$/;
const PASSWORD = /(pass(word|wd)?|pwd)$/i;
const SECRET = /(secret|api_?key|refresh_?token|assertion)$/i;
const MUTATION = /^\s*mutation\b[^{]*\{\s*(\w+)/;
const FORM = /^[\w.%-]+=\S*$/;

/** Tokens of pages and of idempotency have other names. */
const NAME =
  '(?:\\w{0,20}access[-_]?|(?:id|refresh|session|security|auth|authorization|authentication|bearer|api)[-_]?)?token' +
  '|jwt|\\w{0,20}(?:secret(?:[-_]?access)?(?:[-_]?key)?|password)|(?:api|private)[-_]?key';
/** The name and the address of a coin are no secrets. A value with stars is masked, and one with spaces is a label. */
const VALUE = '(?!\\*|false\\b|0x[\\da-f]{40}")[^"<&\\s]{5,}(?=["<&]|\\s*$)';
/** In a response with probabilities, a `token` is a word of an LLM. */
const PROBABILITY = /probs?"\s*:\s*[-\d[{]/;
/** Text within a string of JSON has escaped quotes. It is somebody's document, such as a hit of a search. */
const IN_TEXT = new RegExp(
  `"(${NAME})"\\s*:\\s*"${VALUE}|(?:^|(?<!\\\\)")(?:Bearer [\\w.~+/=-]{16,}"|eyJ[\\w-]+\\.eyJ)`,
  'i',
);
const IN_XML = new RegExp(`<(${NAME})>${VALUE}`, 'i');
const IN_FORM = new RegExp(`(?:^|&)(${NAME})=${VALUE}`, 'i');
const IN_LOCATION = /[?&#]((?:access|id)_token)=/;
const HEADER = /^(set-cookie|authorization)$|token$/;

export interface Sent {
  readonly method: string;
  readonly url: URL;
  readonly headers: Headers;
  /** Empty unless the body is text. */
  readonly text: string;
}

export function isLogin(request: Sent): boolean {
  if (request.method !== 'POST' && request.method !== 'PUT') return false;
  const fields = fieldsOf(request);
  const operation = operationOf(request, fields);
  if (LOGIN.test(operation) || typeof fields.grant_type === 'string') return true;
  if (request.method !== 'POST' || CHANGE_OF_ACCOUNT.test(operation)) return false;
  if (has(fields, SECRET) && LOGIN_WITH_SECRET.test(operation)) return true;
  return has(fields, PASSWORD) && (LOGIN_WITH_SECRET.test(operation) || LOGIN_WITH_PASSWORD.test(operation));
}

/** Names the credential in a response, if it has one. Most servers set cookies, so these count only after a password. */
export function credentialIn(headers: Headers, text: string, request: Sent): string | undefined {
  const found =
    IN_TEXT.exec(PROBABILITY.test(text) ? text.replaceAll('"token"', '') : text) ??
    (/^\s*</.test(text) ? IN_XML.exec(text) : null) ??
    (FORM.test(text.trim()) ? IN_FORM.exec(text) : null) ??
    IN_LOCATION.exec(headers.get('location') ?? '');
  if (found) return found[1] ?? 'a token';
  const header = headers.keys().find((name) => HEADER.test(name));
  return header && has(fieldsOf(request), PASSWORD) ? header : undefined;
}

function fieldsOf({ url, text }: Sent): Json {
  const body = FORM.test(text) ? Object.fromEntries(new URLSearchParams(text)) : parseJson(text);
  return { ...Object.fromEntries(url.searchParams), ...(typeof body === 'object' && body) };
}

const has = (fields: Json, name: RegExp): boolean =>
  Object.keys(fields).some((field) => name.test(field) && typeof fields[field] === 'string');

/** The path, and then the name that AWS, JSON-RPC or GraphQL give the call. */
function operationOf({ url, headers }: Sent, { Action, jsonrpc, method, query }: Json): string {
  const call =
    headers.get('x-amz-target') ??
    Action ??
    (jsonrpc ? method : typeof query === 'string' && MUTATION.exec(query)?.[1]);
  const path = url.pathname.replace(/(\.(php|json|aspx?)|\/)$/, '');
  return (typeof call === 'string' ? `${path}/${call}` : path)
    .toLowerCase()
    .replace(/[-_]/g, '')
    .replace(/[.:]/g, '/');
}
