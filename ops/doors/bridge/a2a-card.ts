/** Makes the A2A card of a capability from the directory, and holds messages to the media types that it names. */
import { AgentCard, type Part } from '@a2a-js/sdk';
import { ContentTypeNotSupportedError } from '@a2a-js/sdk/errors';
import { FlowbusError } from '../../../lib/errors.js';
import { capabilityAddress } from '../../../lib/topics/topic.js';
import type { Offer } from '../../../lib/wire/offers.js';
import { version } from '../../cli/version.js';
import type { Caller } from './caller.js';

export const VERSIONS: readonly string[] = ['1.0', '0.3'];
const MODES: readonly string[] = ['text/plain', 'application/json', '*/*'];
/** Every capability takes these. Many clients can send JSON only as text. */
const ALWAYS_TAKEN = /^\s*(text\/plain|application\/([\w.-]+\+)?json)?\s*(;|$)/i;

export function unknownCapability(capability: string): FlowbusError {
  const message = `No worker has served the capability ${JSON.stringify(capability)}. Check the name, or start a worker.`;
  return new FlowbusError('NO_MAILBOX', message);
}

/** The offer of a worker, an online one if possible. Rejects with NO_MAILBOX if the capability takes no tasks. */
export async function offerOf(caller: Caller, capability: string): Promise<Offer> {
  const path = `/v1/route/${encodeURIComponent(capabilityAddress(capability))}`;
  // The mailbox outlasts its workers, which the directory soon forgets.
  const { mailboxes, missing } = await caller.get<{ mailboxes: object[]; missing: string[] }>(path);
  if (mailboxes.length === 0)
    throw missing.length === 0
      ? unknownCapability(capability)
      : new FlowbusError('MAILBOX_UNAVAILABLE', `${missing.join(', ')} did not answer. Try again.`);
  for (const online of [true, false])
    for await (const { offers = {} } of caller.agents({ capability, online }))
      if (Object.hasOwn(offers, capability)) return offers[capability];
  return {};
}

/** Files reach a worker in the field `parts`. A schema without that field has no place for them. */
function takesFiles({ input }: Offer): boolean {
  return (
    input === undefined || (input as { properties?: { parts?: unknown } }).properties?.parts !== undefined
  );
}

/** Only a message with another type than text or JSON costs a look at the directory. */
export async function checkMediaTypes(
  caller: Caller,
  capability: string,
  parts: readonly Part[],
): Promise<void> {
  const other = parts.find(({ mediaType }) => !ALWAYS_TAKEN.test(mediaType));
  if (other === undefined || takesFiles(await offerOf(caller, capability))) return;
  throw new ContentTypeNotSupportedError(
    `This agent takes no ${other.mediaType.slice(0, 100)}. Send a data part that fits the JSON Schema in its card.`,
  );
}

export function cardOf(capability: string, url: string, needsToken: boolean, offer: Offer = {}): AgentCard {
  const { description = `Runs tasks of the capability ${capability} on a flowbus message bus.`, input } =
    offer;
  // A skill has no field for a schema. Models read its description.
  const schema =
    input === undefined ? '' : `\n\nSend a data part with this JSON Schema: ${JSON.stringify(input)}`;
  return AgentCard.fromJSON({
    name: capability,
    description,
    version: version(),
    supportedInterfaces: VERSIONS.map((protocolVersion) => ({
      url,
      protocolBinding: 'JSONRPC',
      protocolVersion,
    })),
    capabilities: { streaming: true, pushNotifications: false, extendedAgentCard: true },
    defaultInputModes: takesFiles(offer) ? MODES : ['application/json'],
    defaultOutputModes: MODES,
    skills: [{ id: capability, name: capability, description: description + schema, tags: [capability] }],
    ...(needsToken && {
      securitySchemes: { flowbus: { httpAuthSecurityScheme: { scheme: 'Bearer', bearerFormat: 'JWT' } } },
      securityRequirements: [{ schemes: { flowbus: { list: [] } } }],
    }),
  });
}
