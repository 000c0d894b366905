/** The protocol pages are the contract, so their examples must match the bytes that the code reads and writes. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import zlib from 'node:zlib';
import { avroControl } from '../../../../lib/wire/avro.js';
import { BatchReader, Found } from '../../../../lib/wire/batch.js';
import { checksumHolds, checksumSeed, sealFrame } from '../../../../lib/wire/checksum.js';
import { CONTROL_KINDS, jsonControl } from '../../../../lib/wire/control-shapes.js';
import { EXTENSION_FLAGS, Extensions } from '../../../../lib/wire/extensions.js';
import { Encoding, FrameType, HEADER_SIZE, LANES, viewOf, writeHeader } from '../../../../lib/wire/frame.js';
import { parseOp } from '../../../../lib/wire/json.js';
import { extensionsSize, writeExtensions } from '../../../../lib/wire/outgoing-extensions.js';
import { fromHex, readUtf8 } from '../../../../lib/wire/text.js';
import { AGENT, CONTROL_VALUES, TOPIC, VECTORS } from './vectors.js';

const DOCS = new URL('../../../../../docs/', import.meta.url);
const page = (name: string): string => readFileSync(new URL(name, DOCS), 'utf8');
const PROTOCOL = page('implementers/protocol.md');
const crc = (zlib as unknown as { crc32(data: Uint8Array, value?: number): number }).crc32;

/** Returns the name and body of each code block that is tagged `<tag>=<name>`. */
function blocks(tag: string, text = page('implementers/test-vectors.md')): [string, string][] {
  const pattern = new RegExp(`^\`\`\`${tag}=(\\S+)\\n([\\s\\S]*?)^\`\`\`$`, 'gm');
  return [...text.matchAll(pattern)].map(([, name, body]) => [name, body]);
}

function jsonLines(from: 'client' | 'broker'): string[] {
  return blocks('json from', page('json.md') + page('implementers/json.md')).flatMap(([name, body]) =>
    name === from ? body.trim().split('\n') : [],
  );
}

function bytesOf(body: string): Uint8Array {
  const bytes = fromHex(body.replaceAll(/#.*$/gm, '').replaceAll(/\s/g, ''));
  assert.ok(bytes !== null);
  return bytes;
}

/** Decodes a frame, and encodes it again from the decoded values alone. */
function reencode(b: Uint8Array, seed: number, covered = b.length): Uint8Array {
  const reader = new BatchReader();
  reader.open(b, 0, b.length, b.length);
  assert.equal(reader.next(), Found.frame);
  const { type, flags, lane, encoding, payloadSize, topicId, topicLength, sender, timestamp, sequence } =
    reader;
  const { topicStart, extensionsStart, payloadStart } = reader;
  assert.equal(reader.next(), Found.end);

  const extensions = new Extensions();
  assert.equal(extensions.read(b, extensionsStart, payloadStart), null);
  assert.equal(extensions.flags, flags & EXTENSION_FLAGS);
  const outgoing = {
    replyTo: extensions.replyTo ?? undefined,
    correlation: extensions.correlation ?? undefined,
    messageId: extensions.messageId ?? undefined,
    ttl: extensions.ttl ?? undefined,
    key: extensions.key ?? undefined,
    traceparent: extensions.traceparent ?? undefined,
    signature: extensions.signature ?? undefined,
    headers: extensions.headers ?? undefined,
    delay: extensions.delay ?? undefined,
    retry: extensions.retry ?? undefined,
  };
  assert.equal(extensionsSize(outgoing), payloadStart - extensionsStart);

  let payload = b.subarray(payloadStart);
  const kind = CONTROL_KINDS.find((name) => FrameType[name] === type);
  if (kind !== undefined) {
    const codec = encoding === Encoding.avro ? avroControl : jsonControl;
    assert.equal(encoding, codec.encoding);
    const value = codec.decode(kind, b, payloadStart, b.length);
    assert.deepEqual(value, CONTROL_VALUES[kind]);
    payload = codec.encode(kind, value);
  }

  const copy = new Uint8Array(b.length);
  writeHeader(
    viewOf(copy),
    0,
    type,
    flags,
    lane,
    encoding,
    b.length,
    payloadSize,
    timestamp,
    sequence,
    topicId,
    topicLength,
    sender,
  );
  copy.set(b.subarray(topicStart, topicStart + topicLength), HEADER_SIZE);
  const end = writeExtensions(copy, HEADER_SIZE + topicLength, outgoing);
  copy.set(payload, end);
  sealFrame(copy, 0, covered, seed);
  return copy;
}

describe('the protocol pages', () => {
  const examples = blocks('hex name');

  it('show every test vector once', () => {
    assert.deepEqual(examples.map(([name]) => name).sort(), Object.keys(VECTORS).sort());
  });

  for (const [name, body] of examples) {
    it(`example ${name} matches the bytes that the code writes`, () => {
      assert.equal(
        Buffer.from(bytesOf(body)).toString('hex'),
        Buffer.from(VECTORS[name].bytes).toString('hex'),
      );
    });

    it(`example ${name}, decoded and encoded again, is the same byte for byte`, () => {
      const { from, topic, covered } = VECTORS[name];
      const bytes = bytesOf(body);
      const seed = from === undefined || topic === undefined ? 0 : checksumSeed(from, topic);
      assert.ok(checksumHolds(bytes, 0, covered ?? bytes.length, seed));
      assert.deepEqual(reencode(bytes, seed, covered), bytes);
    });

    it(`example ${name} has the checksum that the text describes`, () => {
      const { from, topic, covered: end } = VECTORS[name];
      const bytes = bytesOf(body);
      const texts = from === undefined ? '' : `${from}\0${topic}`;
      const covered = Buffer.concat([Buffer.from(texts), bytes.subarray(0, 28), bytes.subarray(40, end)]);
      assert.equal(Buffer.from(bytes).readUInt32LE(28), crc(covered));
    });
  }

  it('compute the checksum example correctly', () => {
    const [[name, body]] = blocks('checksum name');
    const bytes = VECTORS[name].bytes;
    const seed = crc(Buffer.from(`${AGENT}\0${TOPIC}`));
    const header = crc(bytes.subarray(0, 28), seed);
    const steps = [seed, header, crc(bytes.subarray(40), header)].map((n) => n.toString(16).padStart(8, '0'));
    assert.deepEqual(body.match(/\b[0-9a-f]{8}\b/g), steps);
    assert.ok(body.includes(`bytes 40 to ${bytes.length - 1} `));
  });

  it('show a valid example of every JSON operation', () => {
    const ops = jsonLines('client');
    const seen = new Set(ops.map((line) => parseOp(line).op));
    assert.deepEqual([...seen].sort(), [
      'ack',
      'agents',
      'consume',
      'everywhere',
      'hello',
      'last',
      'leave',
      'move',
      'nack',
      'piece',
      'ping',
      'publish',
      'put',
      'read',
      'release',
      'renew',
      'reply',
      'request',
      'route',
      'send',
      'step',
      'store',
      'subscribe',
      'task',
      'tasks',
      'unsubscribe',
      'update',
      'working',
    ]);
  });

  it('show an example of every JSON answer', () => {
    const lines = jsonLines('broker');
    const seen = new Set<string>();
    for (const line of lines) {
      const answer = JSON.parse(line) as { op: string; priority?: string };
      if (answer.priority !== undefined) assert.ok((LANES as readonly string[]).includes(answer.priority));
      seen.add(answer.op);
    }
    assert.deepEqual([...seen].sort(), [
      'ack',
      'addresses',
      'agents',
      'breaker',
      'consuming',
      'error',
      'gap',
      'goaway',
      'invite',
      'last',
      'lost',
      'message',
      'pong',
      'pressure',
      'read',
      'reply',
      'rollCall',
      'route',
      'step',
      'stored',
      'task',
      'tasks',
      'warning',
      'welcome',
    ]);
  });

  it('list the fields of each schema in order', () => {
    interface Schema {
      fields: { name: string; type: { items?: Schema } }[];
    }
    const schemaOf = (name: string) =>
      JSON.parse(readFileSync(new URL(`../lib/wire/schemas/${name}.avsc`, DOCS), 'utf8')) as Schema;
    const tables: [string, Schema][] = [
      ['hello', schemaOf('hello')],
      ['welcome', schemaOf('welcome')],
      ['query and result', schemaOf('result').fields[0].type.items!],
      ['consume, consuming, leave', schemaOf('consume')],
      ['replay', schemaOf('replay')],
    ];
    for (const [title, schema] of tables) {
      const section = PROTOCOL.slice(PROTOCOL.indexOf(`\n### ${title}\n`));
      const rows = section.slice(0, section.indexOf('\n#', 1)).matchAll(/^\| (\w+) +\|/gm);
      assert.deepEqual(
        [...rows].map(([, field]) => field).slice(1),
        schema.fields.map((field) => field.name),
      );
    }
  });

  it('show the topic of a publish frame as UTF-8', () => {
    const { bytes } = VECTORS['publish-spelled'];
    assert.equal(readUtf8(bytes, HEADER_SIZE, HEADER_SIZE + TOPIC.length), TOPIC);
  });
});
