/**
 * An offer tells other agents what an agent does for a capability, and what to send. The SDK, both protocols and the
 * links between nodes share these rules. Browsers load this file, so it must not import from Node.
 */
import { type ErrorCode, FlowbusError } from '../errors.js';
import { MAX_CAPABILITIES } from './control.js';
import type { Fields } from './fields.js';
import { utf8 } from './text.js';

export interface Offer {
  /** What the agent does, for people and models. */
  description?: string | undefined;
  /** A JSON Schema of the payload. flowbus shows it, and checks no payload against it. */
  input?: object | undefined;
}

/** Offers by capability. The key `''` stands for the agent's own mailbox. */
export type Offers = Record<string, Offer>;

/** Each entry replaces the offer of one capability, and null removes it. */
export type OfferChanges = Readonly<Record<string, Offer | null>>;

/** The key for the agent's own mailbox. No capability is empty. */
export const OWN_MAILBOX = '';

/** All offers of one agent as JSON (bytes). Its record must fit into one frame. */
export const MAX_OFFERS = 48 * 1024;
/** `JSON.stringify` and the parsers of many clients recurse, so a deeper schema could overflow their stacks. */
const MAX_DEPTH = 64;

/** Reads the field `offers`. Returns undefined if it is absent. */
export function offersFrom(f: Fields): OfferChanges | undefined {
  const offers = f.object('offers');
  if (offers === null) return undefined;
  const names = Object.keys(f.any('offers') as object);
  // An update may remove the offers of all old capabilities, and add as many.
  if (names.length > 2 * MAX_CAPABILITIES + 1)
    f.refuse('offers', 'an object with one offer for each capability');
  return Object.fromEntries(names.map((name) => [name, offerFrom(offers.object(name))]));
}

function offerFrom(f: Fields | null): Offer | null {
  if (f === null) return null;
  const description = f.textOrNull('description', 0, MAX_OFFERS);
  const input = f.object('input') && (f.any('input') as object);
  if (isDeeper(input, MAX_DEPTH)) f.refuse('input', `nested at most ${MAX_DEPTH} levels deep`);
  return { ...(description !== null && { description }), ...(input !== null && { input }) };
}

function isDeeper(value: unknown, levels: number): boolean {
  if (typeof value !== 'object' || value === null) return false;
  return levels === 0 || Object.values(value).some((member) => isDeeper(member, levels - 1));
}

/** The entries that an agent with these capabilities may have. */
export function offersWithin(offers: OfferChanges, capabilities: readonly string[]): OfferChanges {
  return Object.fromEntries(Object.entries(offers).filter(([name]) => mayOffer(name, capabilities)));
}

function mayOffer(name: string, capabilities: readonly string[]): boolean {
  return name === OWN_MAILBOX || capabilities.includes(name);
}

/**
 * Applies changes to an agent's offers, and drops the offers of capabilities that it no longer has. `known` and the
 * result are JSON text, or undefined for no offers. Throws `code`.
 */
export function mergeOffers(
  known: string | undefined,
  changes: OfferChanges,
  capabilities: readonly string[],
  code: ErrorCode,
): string | undefined {
  const stray = Object.keys(changes).find((name) => changes[name] !== null && !mayOffer(name, capabilities));
  if (stray !== undefined) {
    const name = JSON.stringify(stray.slice(0, 80));
    throw new FlowbusError(code, `The offer for ${name} needs that capability. Add it to capabilities.`);
  }
  const merged: OfferChanges = { ...offersWithin(JSON.parse(known ?? '{}'), capabilities), ...changes };
  const entries = Object.entries(merged).filter(([, offer]) => offer !== null);
  return entries.length === 0 ? undefined : offersText(Object.fromEntries(entries), code);
}

/** Throws `code` if the offers are too large. */
export function offersText(offers: OfferChanges, code: ErrorCode): string {
  const text = JSON.stringify(offers);
  const size = utf8(text).length;
  if (size <= MAX_OFFERS) return text;
  throw new FlowbusError(
    code,
    `The agent's offers have ${size} bytes as JSON, and ${MAX_OFFERS} are allowed. Shorten a description or an input schema.`,
  );
}
