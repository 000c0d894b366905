/** The state of a node that survives restarts: its key, its incarnation and its known peers. */
import { mkdirSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { generateKeyPair, privateKeyFromProtobuf, privateKeyToProtobuf } from '@libp2p/crypto/keys';
import type { PrivateKey } from '@libp2p/interface';
import { FlowbusError } from '../../lib/errors.js';
import { flush, replacerOf } from '../../lib/flush.js';
import { type Contact, decodeContacts, encodeContacts } from '../directory/contact.js';

const KEY = 'mesh.key';
const INCARNATION = 'mesh.incarnation';
const CONTACTS = 'mesh.contacts';

/** Rejects with BAD_IDENTITY. */
type Write = (data: string | Uint8Array) => Promise<void>;

export class Identity {
  readonly key: PrivateKey;
  readonly incarnation: number;
  readonly #dir: string | null;
  readonly #writeIncarnation: Write;
  readonly #writeContacts: Write;

  constructor(dir: string | null, key: PrivateKey, incarnation: number) {
    this.#dir = dir;
    this.key = key;
    this.incarnation = incarnation;
    this.#writeIncarnation = writerOf(dir, INCARNATION);
    this.#writeContacts = writerOf(dir, CONTACTS);
  }

  keepIncarnation(incarnation: number): Promise<void> {
    return this.#writeIncarnation(`${incarnation}\n`);
  }

  /**
   * Returns the saved contacts. An unreadable file counts as empty, because nodes can be found in other ways.
   */
  contacts(): Contact[] {
    if (this.#dir === null) return [];
    try {
      return decodeContacts(readFileSync(join(this.#dir, CONTACTS)));
    } catch {
      return [];
    }
  }

  keepContacts(contacts: readonly Contact[]): Promise<void> {
    return this.#writeContacts(encodeContacts(contacts));
  }
}

/**
 * Reads or creates the identity in `dir`. With null, the identity ends with the process. Throws BAD_IDENTITY.
 *
 * The incarnation is at least the current time. A counter would start again after the loss of a disk. Peers would then
 * take this start for an earlier one, and wait for ever for its missing updates.
 */
export async function loadIdentity(dir: string | null): Promise<Identity> {
  if (dir === null) return new Identity(null, await generateKeyPair('Ed25519'), Date.now());
  try {
    if (mkdirSync(dir, { recursive: true, mode: 0o700 }) !== undefined) await flush(dirname(dir));
  } catch (cause) {
    throw badIdentity(dir, cause);
  }
  const stored = read(dir, KEY);
  let key: PrivateKey;
  if (stored === null) {
    key = await generateKeyPair('Ed25519');
    await writerOf(dir, KEY)(privateKeyToProtobuf(key));
  } else {
    try {
      key = privateKeyFromProtobuf(stored);
    } catch (cause) {
      throw badIdentity(join(dir, KEY), cause);
    }
  }
  const before = Number(read(dir, INCARNATION)?.toString() ?? 0);
  if (!Number.isSafeInteger(before) || before < 0) throw badIdentity(join(dir, INCARNATION));
  const identity = new Identity(dir, key, Math.max(before + 1, Date.now()));
  await identity.keepIncarnation(identity.incarnation);
  return identity;
}

function badIdentity(path: string, cause?: unknown): FlowbusError {
  const reason = cause instanceof Error ? cause.message : 'it is damaged';
  return new FlowbusError('BAD_IDENTITY', `The node's identity, ${JSON.stringify(path)}: ${reason}.`, {
    cause,
  });
}

function read(dir: string, name: string): Buffer | null {
  try {
    return readFileSync(join(dir, name));
  } catch (cause) {
    if ((cause as NodeJS.ErrnoException).code === 'ENOENT') return null;
    throw badIdentity(join(dir, name), cause);
  }
}

function writerOf(dir: string | null, name: string): Write {
  if (dir === null) return async () => {};
  const path = join(dir, name);
  const replace = replacerOf(path);
  return (data) => replace(data).catch((cause) => Promise.reject(badIdentity(path, cause)));
}
