/** Finds the fields that must stay off the disk. lib/python/flowbus/_ground/secrets.py has the same pattern. */

const SECRET_NAME =
  /header|hdrs|cookie|authorization|passw|passphrase|secret|credential|apikey|accesskey|(token|auth|jwt|bearer|pwd)$|(?<!idempotency|foreign|primary|partition|sort|cache|routing)key$|^(req|request|config|options|settings|env)$|^request(config|options|init|info|body)/;

/** Headers, the settings of a request, and keys. */
export function isSecretName(name: string): boolean {
  return SECRET_NAME.test(name.toLowerCase().replace(/[^a-z]/g, ''));
}
