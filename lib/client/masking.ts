/**
 * Masks the secrets in the text of an error, before it is stored or shown. lib/python/flowbus/_ground/secrets.py does
 * the same, and test/support/masking.json has the cases of both.
 */

/** Each has a group for the text before the secret. */
const SECRET_TEXT = new RegExp(
  [
    // The password in a URL may have an unescaped @ or /. The lookahead skips a port.
    /(:\/\/[^\s/:@[]{0,256}:)(?:(?!\d+[/?#])[^\s"']{1,256}|[^\s/@]{1,256})(?=@)/,
    /([?&][\w-]{0,64}(?:key|token|secret|password|sig|signature)=|\bpassword=)[^\s&"']+/,
    /(\bBearer (?=[a-z]*[\d_.-]+\w)|\bauthorization: ?(?:(?:Basic|Token) |(?:\w+ )?(?=[a-z]*[\d_-]\w{4}))|\bapi-key: ?)[\w.~+/=-]+/,
    /((?:api.?key|authorization|password|secret|_token)["']?(?:: ?|=)["'])[^"']+/,
  ]
    .map(({ source }) => source)
    .join('|'),
  'gi',
);
const SECRET_VARIABLE = /(?:(?<!SORT_|PRIMARY_|PARTITION_)KEY|TOKEN|SECRET|PASSWORD|PASSPHRASE|_PASS|_PWD)$/i;
/** A path says where a secret is. A key in base64 may begin with / too, but has capitals and no dot. */
const PATH = /^\/(?:[^A-Z]*$|.*\.)/;
const SECRET_HEADER = /^(?:proxy-)?authorization$|(?<!idempotency)-key$|-token$/i;
const URL_PASSWORD = /^\w[\w+.-]*:\/\/[^\s/:@]*:(\S+)@/;
/** A shorter value would also match harmless words. */
const MIN_SECRET = 8;
const MAX_REMEMBERED = 256;

/** The latest credentials that this process has sent. */
const remembered = new Set<string>();

/** `headers` are those of a request. */
export function rememberCredentials(headers: Iterable<readonly [string, string]>): void {
  for (const [name, value] of headers) {
    if (!SECRET_HEADER.test(name)) continue;
    remembered.add(value.replace(/^\w+ /, ''));
    if (remembered.size > MAX_REMEMBERED) remembered.delete(remembered.values().next().value!);
  }
}

/** A driver decodes the password of a URL, and may then quote it. A stray `%` stays as it is. */
function decoded(password: string): string {
  return password.replace(/(?:%[\da-f]{2})+/gi, (escapes) =>
    new TextDecoder().decode(Uint8Array.from(escapes.split('%').slice(1), (hex) => Number.parseInt(hex, 16))),
  );
}

function secretsOf([name, value = '']: [string, string | undefined]): string[] {
  const password = URL_PASSWORD.exec(value)?.[1] ?? '';
  return [SECRET_VARIABLE.test(name) && !PATH.test(value) ? value : '', password, decoded(password)];
}

/** Longest first, so that no secret is cut by one that it contains. */
function knownSecrets(): string[] {
  const ofVariables = Object.entries(globalThis.process?.env ?? {}).flatMap(secretsOf);
  // A pasted key may be followed by a comment, and an error may quote it without that.
  return [...ofVariables, ...remembered]
    .flatMap((value) => value.split('\n').map((line) => line.trim()))
    .filter((line) => line.length >= MIN_SECRET && !line.startsWith('#'))
    .sort((a, b) => b.length - a.length);
}

export function masked(text: string): string {
  const rest = knownSecrets().reduce((left, secret) => left.replaceAll(secret, '***'), text);
  return rest.replace(SECRET_TEXT, '$1$2$3$4***');
}
