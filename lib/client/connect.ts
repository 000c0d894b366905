/** `connect()` for any transport and codec. The entry points and tests each pass their own. */
import { FlowbusError } from '../errors.js';
import type { ControlCodec } from '../wire/control.js';
import { Agent } from './agent.js';
import { type LoadCiphers, openEncryption } from './encryption/keys.js';
import { connectNamed } from './naming.js';
import { type ConnectOptions, checkOptions, checkUrls } from './options.js';
import { ClientSession } from './session.js';
import { type LoadEd25519, NO_KEYS, openKeyring } from './signing/keyring.js';
import { trace } from './tracing.js';
import type { OpenTransport } from './transport/transport.js';

/** A variable that is not set must not turn encryption or signatures off. Throws BAD_OPTION. */
function checkKeysGiven(options: ConnectOptions): void {
  for (const name of ['encryptionKey', 'signingKey', 'trustedKeys'] as const)
    if (name in options && options[name] === undefined)
      throw new FlowbusError(
        'BAD_OPTION',
        `${name} is undefined. Check the variable that it comes from, or leave the option out.`,
      );
}

export function connectOver(
  open: OpenTransport,
  codec: ControlCodec,
  urls: string | readonly string[],
  options: ConnectOptions,
  loadEd25519: LoadEd25519,
  loadCiphers: LoadCiphers,
): Promise<Agent> {
  return connectNamed(options, async (named) => {
    const checked = checkOptions(named);
    const settings = options.agentId === undefined ? { ...checked, hasChosenName: false } : checked;
    checkKeysGiven(named);
    const { signingKey, trustedKeys, encryptionKey } = named;
    const hasKeys = signingKey !== undefined || trustedKeys !== undefined;
    let keyring = hasKeys ? await openKeyring(signingKey, trustedKeys, loadEd25519) : NO_KEYS;
    if (encryptionKey !== undefined)
      keyring = { ...keyring, encryption: await openEncryption('encryptionKey', encryptionKey, loadCiphers) };
    const brokers = { urls: checkUrls(urls, settings.agentId), open, codec };
    const session = new ClientSession(settings, brokers, keyring);
    await session.start();
    const agent = new Agent(session);
    if (named.openTelemetry !== undefined) trace(agent, named.openTelemetry, keyring.encryption.encrypts);
    return agent;
  });
}
