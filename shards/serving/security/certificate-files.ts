/** Reads the certificate and the key of the agents' port, and follows their files. */
import { createPrivateKey, type KeyObject, randomBytes, type X509Certificate } from 'node:crypto';
import { createSecureContext } from 'node:tls';
import { type FileFormat, FileWatcher, type WatchLog } from '../../../lib/config/file-watcher.js';
import { describe } from '../../../lib/errors.js';
import { certificatesIn, pemBlocks } from '../../../lib/security/pem.js';

/** Node requires this size. */
const TICKET_KEY_BYTES = 48;

/** Unix times (ms). */
export interface Validity {
  readonly start: number;
  readonly end: number;
}

interface Pair {
  /** PEM: the broker's certificate, then those of its authorities. */
  readonly cert: string;
  /** PEM. */
  readonly key: string;
  /** One for each certificate of `cert`. */
  readonly validities: readonly Validity[];
}

/** All that a process needs to end TLS. */
export interface Certificate extends Pair {
  /** Hex. All shards share these keys, so a client can resume its TLS session at any of them. */
  readonly ticketKeys: string;
}

interface CertificateLog extends WatchLog {
  warn(fields: object, message: string): void;
}

function chainIn(text: string): X509Certificate[] {
  try {
    return certificatesIn(text);
  } catch (error) {
    throw new Error(`--tls-cert-file must hold PEM certificates, but ${describe(error)}`);
  }
}

function keyIn(text: string): KeyObject {
  const [block] = pemBlocks(text, 'PRIVATE KEY');
  if (block === undefined)
    throw new Error('--tls-key-file must hold a PEM key, but it has no line "BEGIN PRIVATE KEY"');
  if (/BEGIN ENCRYPTED|Proc-Type: 4,ENCRYPTED/.test(block))
    throw new Error('the key has a passphrase; remove it with: openssl pkey -in <file> -out <new file>');
  try {
    return createPrivateKey(block);
  } catch {
    throw new Error('the key is incomplete or damaged');
  }
}

const PAIR_FORMAT: FileFormat<Pair> = {
  holds: 'certificate and key',
  parse(certText, keyText) {
    const chain = chainIn(certText);
    const key = keyIn(keyText);
    if (!chain[0].checkPrivateKey(key)) throw new Error('the key does not belong to the first certificate');
    const pair = { cert: chain.join(''), key: key.export({ type: 'pkcs8', format: 'pem' }).toString() };
    // OpenSSL refuses some pairs, such as one with a short key. Fail here, before a shard gets the pair.
    createSecureContext(pair);
    const validities = chain.map((one) => ({
      start: Date.parse(one.validFrom),
      end: Date.parse(one.validTo),
    }));
    return { ...pair, validities };
  },
};

function announce(cert: string, log: CertificateLog): void {
  const [{ subjectAltName: names, validTo, infoAccess }, ...authorities] = certificatesIn(cert);
  const expires = new Date(validTo);
  const certificate = `the certificate for ${names ?? 'no host name'}`;
  if (expires.getTime() < Date.now())
    log.warn({ names, expires }, `${certificate} expired on ${validTo}, so clients refuse it: renew it`);
  else log.info({ names, expires }, `${certificate} expires on ${validTo}`);
  // A public authority says where its own certificate is. Browsers fetch that, but Node and Python do not.
  if (authorities.length === 0 && infoAccess?.includes('CA Issuers'))
    log.warn(
      { names },
      `${certificate} has no chain, so agents may refuse it: use fullchain.pem, not cert.pem`,
    );
}

/** Once started, the watcher calls `onChange` with each valid pair. Both paths may name the same file. */
export function certificateWatcher(
  certPath: string,
  keyPath: string,
  log: CertificateLog,
  onChange: (certificate: Certificate) => void,
): FileWatcher<Pair> {
  return new FileWatcher([certPath, keyPath], PAIR_FORMAT, log, (pair) => {
    announce(pair.cert, log);
    onChange({ ...pair, ticketKeys: randomBytes(TICKET_KEY_BYTES).toString('hex') });
  });
}
