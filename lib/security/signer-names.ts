/** Identities and revocations know a secret that signs tokens by a name, which does not give the secret away. */
import { createHmac } from 'node:crypto';

const PREFIX = 'signing-secret:';

export function signerNameOf(secret: string): string {
  return PREFIX + createHmac('sha256', secret).update('flowbus signer').digest('base64url').slice(0, 16);
}

export function isSignerName(name: string): boolean {
  return name.startsWith(PREFIX);
}
