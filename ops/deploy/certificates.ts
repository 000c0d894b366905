/** Makes a cluster's authority, and the certificates of its hosts. The key stays in the same PEM text, so one write replaces both. */
import 'reflect-metadata';
import { createPrivateKey, KeyObject, type webcrypto } from 'node:crypto';
import { isIPv4 } from 'node:net';
import * as x509 from '@peculiar/x509';

const ALGORITHM = { name: 'ECDSA', namedCurve: 'P-256', hash: 'SHA-256' };
const DAY = 86_400_000;
const AUTHORITY_LIFE = 20 * 365 * DAY;
/** Apple's systems refuse a host's certificate that lasts longer than 825 days. */
const HOST_LIFE = 2 * 365 * DAY;

/** It begins a day early, because the clocks of machines differ. */
function validity(life: number): { notBefore: Date; notAfter: Date } {
  return { notBefore: new Date(Date.now() - DAY), notAfter: new Date(Date.now() + life) };
}

function newKeys(): Promise<CryptoKeyPair> {
  return crypto.subtle.generateKey(ALGORITHM, true, ['sign', 'verify']);
}

function pemOf(certificate: x509.X509Certificate, { privateKey }: CryptoKeyPair): string {
  const key = KeyObject.from(privateKey as webcrypto.CryptoKey).export({ type: 'pkcs8', format: 'pem' });
  return `${certificate.toString('pem')}\n${key}`;
}

export async function newAuthority(clusterId: string): Promise<string> {
  const keys = await newKeys();
  const certificate = await x509.X509CertificateGenerator.createSelfSigned({
    name: [{ CN: [`flowbus cluster ${clusterId}`] }],
    keys,
    signingAlgorithm: ALGORITHM,
    ...validity(AUTHORITY_LIFE),
    extensions: [
      new x509.BasicConstraintsExtension(true, 0, true),
      new x509.KeyUsagesExtension(x509.KeyUsageFlags.keyCertSign, true),
      await x509.SubjectKeyIdentifierExtension.create(keys.publicKey),
    ],
  });
  return pemOf(certificate, keys);
}

/** `authority` comes from `newAuthority`. Python's strict checks need the identifier of its key. */
export async function newCertificate(authority: string, host: string): Promise<string> {
  const issuer = new x509.X509Certificate(x509.PemConverter.decodeFirst(authority));
  const issuerKey = new Uint8Array(createPrivateKey(authority).export({ type: 'pkcs8', format: 'der' }));
  const keys = await newKeys();
  const certificate = await x509.X509CertificateGenerator.create({
    subject: [{ CN: [host] }],
    issuer: issuer.subjectName,
    publicKey: keys.publicKey,
    signingKey: await crypto.subtle.importKey('pkcs8', issuerKey, ALGORITHM, false, ['sign']),
    signingAlgorithm: ALGORITHM,
    ...validity(HOST_LIFE),
    extensions: [
      new x509.BasicConstraintsExtension(false, undefined, true),
      new x509.KeyUsagesExtension(x509.KeyUsageFlags.digitalSignature, true),
      new x509.ExtendedKeyUsageExtension([x509.ExtendedKeyUsage.serverAuth]),
      new x509.SubjectAlternativeNameExtension([{ type: isIPv4(host) ? 'ip' : 'dns', value: host }]),
      await x509.AuthorityKeyIdentifierExtension.create(issuer.publicKey),
    ],
  });
  return pemOf(certificate, keys);
}
