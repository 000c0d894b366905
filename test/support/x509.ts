/**
 * Signs certificates without the program `openssl`, whose options differ between its versions and on macOS.
 * The generator of @peculiar/x509 is asynchronous, so only its names and extensions are used.
 */
import 'reflect-metadata';
import {
  createHash,
  createPublicKey,
  generateKeyPairSync,
  type KeyObject,
  randomBytes,
  sign,
  X509Certificate,
} from 'node:crypto';
import * as x509 from '@peculiar/x509';

export { x509 };

export interface Holder {
  /** The common name, or '' for an empty subject. */
  readonly name: string;
  readonly key: KeyObject;
}

const DAY = 86_400_000;
const [INTEGER, BIT_STRING, UTC_TIME, SEQUENCE, EXTENSIONS] = [0x02, 0x03, 0x17, 0x30, 0xa3];
const VERSION_3 = Buffer.from('a003020102', 'hex');
const ECDSA_WITH_SHA256 = Buffer.from('300a06082a8648ce3d040302', 'hex');

export const AS_AUTHORITY = [
  new x509.BasicConstraintsExtension(true, undefined, true),
  new x509.KeyUsagesExtension(x509.KeyUsageFlags.keyCertSign, true),
];

export function newHolder(name: string, namedCurve = 'P-256'): Holder {
  return { name, key: generateKeyPairSync('ec', { namedCurve }).privateKey };
}

export function pemOf(key: KeyObject, type: 'pkcs1' | 'sec1' | 'pkcs8' = 'pkcs8'): string {
  return key.export({ type, format: 'pem' }).toString();
}

function der(tag: number, ...parts: Uint8Array[]): Buffer {
  const body = Buffer.concat(parts);
  const size = body.length < 256 ? [body.length] : [body.length >> 8, body.length & 0xff];
  const length = body.length < 128 ? size : [0x80 | size.length, ...size];
  return Buffer.concat([Buffer.of(tag, ...length), body]);
}

const timeOf = (ms: number) =>
  der(UTC_TIME, Buffer.from(new Date(ms).toISOString().replace(/^\d\d|[-T:]|\.\d+/g, '')));
const nameOf = ({ name }: Holder) =>
  Buffer.from(new x509.Name(name === '' ? [] : [{ CN: [name] }]).toArrayBuffer());
const publicKeyOf = ({ key }: Holder) => createPublicKey(key).export({ type: 'spki', format: 'der' });
const keyIdOf = (holder: Holder) => createHash('sha1').update(publicKeyOf(holder)).digest('hex');

/** Returns a certificate as PEM (RFC 5280, section 4.1). With negative `days` it has expired. */
export function certify(subject: Holder, issuer: Holder, days: number, extensions: x509.Extension[]): string {
  const now = Date.now();
  const end = now + days * DAY;
  const keyIds = [
    new x509.SubjectKeyIdentifierExtension(keyIdOf(subject)),
    new x509.AuthorityKeyIdentifierExtension(keyIdOf(issuer)),
  ];
  const signed = der(
    SEQUENCE,
    VERSION_3,
    // The first byte keeps the serial number positive.
    der(INTEGER, Buffer.of(1), randomBytes(8)),
    ECDSA_WITH_SHA256,
    nameOf(issuer),
    der(SEQUENCE, timeOf(Math.min(now, end - DAY)), timeOf(end)),
    nameOf(subject),
    publicKeyOf(subject),
    der(EXTENSIONS, der(SEQUENCE, ...[...extensions, ...keyIds].map(({ rawData }) => Buffer.from(rawData)))),
  );
  const signature = der(BIT_STRING, Buffer.of(0), sign('sha256', signed, issuer.key));
  return new X509Certificate(der(SEQUENCE, signed, ECDSA_WITH_SHA256, signature)).toString();
}
