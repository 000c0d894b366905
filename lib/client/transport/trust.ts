/** The option `ca`: the authorities that may vouch for a broker's certificate. */
import { createSecureContext, type SecureContext } from 'node:tls';
import { describe, FlowbusError } from '../../errors.js';
import { certificatesIn } from '../../security/pem.js';
import { isBytes, textOfFile } from '../../wire/text.js';

/**
 * Undefined stands for the authorities that Node trusts. Throws BAD_OPTION, because Node would take any text
 * and then trust nobody.
 */
export function trustIn(ca: unknown): SecureContext | undefined {
  if (ca === undefined) return undefined;
  const parts: readonly unknown[] = Array.isArray(ca) ? ca : [ca];
  try {
    return parseAuthorities(parts.map(textOf).join('\n'));
  } catch (error) {
    // Leave the value out, because it may be a private key.
    throw new FlowbusError(
      'BAD_OPTION',
      `ca must be the contents of a file of PEM certificates, such as readFileSync('ca.pem'), but ${describe(error)}.`,
    );
  }
}

/** Trusts each certificate of a PEM text, even an issuing authority without its root. Throws like `certificatesIn`. */
export function parseAuthorities(pem: string): SecureContext {
  return createSecureContext({ ca: certificatesIn(pem).map(String), allowPartialTrustChain: true });
}

function textOf(part: unknown): string {
  if (typeof part === 'string') return part;
  if (isBytes(part)) return textOfFile(part);
  throw new Error('it is neither text nor bytes');
}
