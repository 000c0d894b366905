/** What a shard and the mesh engine both hear from the primary, and ask of it. In the process of shard 0, each has one. */
import type { Secrets } from '../../../lib/config/secrets.js';
import { FlowbusError } from '../../../lib/errors.js';
import type { KeySet } from '../../../lib/security/public-keys.js';
import type { Revocation } from '../../../lib/security/revocations.js';
import type { RightsFile } from '../../../lib/security/rights-file.js';
import type { Certificate } from '../../serving/security/certificate-files.js';
import {
  type EngineMessage,
  isPrimaryMessage,
  type MemoryMessage,
  type PrimaryMessage,
  type RevokeOutcome,
} from './engine-protocol.js';

export interface NewsListener {
  onPeerUp(slot: number, incarnation: number): void;
  /** At the end of its drain, shard 0 hears this of itself. */
  onPeerDown(slot: number, incarnation: number): void;
  /** See the message `no-room`. */
  onNoRoom?(slots: readonly number[]): void;
  onMemory?(message: MemoryMessage): void;
  /** The secrets have been replaced. */
  onSecrets(secrets: Secrets): void;
  /** The rights file was read. This comes before the first connection, and after each change. */
  onRights?(file: RightsFile): void;
  /** Like `onRights`, for the public keys. */
  onKeys?(sets: readonly KeySet[]): void;
  /** Tokens were revoked. The first call has all earlier revocations. */
  onRevocations?(revocations: readonly Revocation[]): void;
  /** Like `onRights`, for the certificate of a port with TLS. */
  onCertificate?(certificate: Certificate): void;
  /** Only the mesh engine hears the messages `spares-first` and `leave`. */
  onSparesFirst?(sparesFirst: boolean): void;
  onLeave?(): void;
}

/** Counts for the whole process, because each of its channels sees every answer. */
let lastRef = 0;

export function send(message: EngineMessage, sent?: () => void): void {
  // Errors are ignored: a closed or broken channel ends this process through 'disconnect'.
  process.send?.(message, undefined, undefined, () => sent?.());
}

export class EngineChannel {
  /** The node is draining, or is about to. */
  isStopping = false;
  readonly #listener: NewsListener;
  readonly #revoking = new Map<number, (outcome: RevokeOutcome) => void>();

  /** The primary sends the state of the node once, when the shard is ready. So the mesh engine must listen before that. */
  constructor(listener: NewsListener) {
    this.#listener = listener;
    process.on('message', (message: unknown) => isPrimaryMessage(message) && this.#hear(message));
  }

  /** Asks for the start of a sleeping shard. */
  wake(slot: number): void {
    send({ type: 'wake', slot });
  }

  /** Hands revocations to the primary, see `RevocationStore.add`. */
  async revoke(revocations: readonly Revocation[]): Promise<boolean> {
    const ref = ++lastRef;
    send({ type: 'revoke', ref, revocations });
    const outcome = await new Promise<RevokeOutcome>((resolve) => this.#revoking.set(ref, resolve));
    if (typeof outcome !== 'boolean') throw new FlowbusError(outcome.code, outcome.message);
    return outcome;
  }

  #hear(message: PrimaryMessage): void {
    const listener = this.#listener;
    switch (message.type) {
      case 'peer-up':
        listener.onPeerUp(message.slot, message.incarnation);
        break;
      case 'peer-down':
        listener.onPeerDown(message.slot, message.incarnation);
        break;
      case 'no-room':
        listener.onNoRoom?.(message.slots);
        break;
      case 'memory':
        listener.onMemory?.(message);
        break;
      case 'secrets':
        listener.onSecrets(message.secrets);
        break;
      case 'keys':
        listener.onKeys?.(message.sets);
        break;
      case 'rights':
        listener.onRights?.(message.file);
        break;
      case 'revocations':
        listener.onRevocations?.(message.revocations);
        break;
      case 'certificate':
        listener.onCertificate?.(message.certificate);
        break;
      case 'revoked':
        this.#revoking.get(message.ref)?.(message.outcome);
        this.#revoking.delete(message.ref);
        break;
      case 'stopping':
      case 'drain':
        this.isStopping = true;
        break;
      case 'spares-first':
        listener.onSparesFirst?.(message.sparesFirst);
        break;
      case 'leave':
        listener.onLeave?.();
        break;
    }
  }
}
