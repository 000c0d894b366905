import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { Encoding } from '../../../lib/wire/frame.js';
import { encodeInput, readLines, readWhole } from '../../../ops/cli/input.js';

const MOST = 65_536;

async function* chunks(...parts: (string | Uint8Array)[]): AsyncGenerator<Uint8Array> {
  for (const part of parts) yield Buffer.from(part);
}

async function linesOf(...parts: (string | Uint8Array)[]): Promise<string[]> {
  const lines: string[] = [];
  for await (const line of readLines(chunks(...parts), 'text', MOST))
    lines.push(Buffer.from(line).toString());
  return lines;
}

describe('cli input', () => {
  it('reads lines with either ending, the last with or without', async () => {
    assert.deepEqual(await linesOf('a\nb\r\nc'), ['a', 'b', 'c']);
    assert.deepEqual(await linesOf('a\n\nb\n'), ['a', '', 'b']);
    assert.deepEqual(await linesOf('a\r', '\nb'), ['a', 'b']);
    assert.deepEqual(await linesOf('\n'), ['']);
    assert.deepEqual(await linesOf(), []);
    assert.deepEqual(await linesOf('a\rb\n'), ['a\rb']);
  });

  it('drops empty lines at the end', async () => {
    assert.deepEqual(await linesOf('a\r\n\r\nb\r\n\r\n', '\n'), ['a', '', 'b']);
  });

  it('leaves out blank lines, unless an encoding is chosen', async () => {
    const lines = await Array.fromAsync(readLines(chunks('\uFEFF\r\na\n \t\n\nb\n')));
    assert.deepEqual(
      lines.map((line) => Buffer.from(line).toString()),
      ['a', 'b'],
    );
  });

  it('makes plain text of lines with a byte order mark, and bytes of binary lines', async () => {
    const payloads: [Encoding, string][] = [];
    for (const input of ['\uFEFFa\r\nb', Uint8Array.of(0xff, 0, 10, 0xe9)])
      for await (const line of readLines(chunks(input))) {
        const { encoding, bytes } = encodeInput(line, 'auto');
        payloads.push([encoding, Buffer.from(bytes).toString('hex')]);
      }
    assert.deepEqual(payloads, [
      [Encoding.text, '61'],
      [Encoding.text, '62'],
      [Encoding.bytes, 'ff00'],
      [Encoding.bytes, 'e9'],
    ]);
  });

  it('refuses to cut UTF-16 into lines, and says what to do', async () => {
    for (const text of ['ä\r\nb\r\n', '\nb', '日本語']) {
      const utf16 = Buffer.from(`\uFEFF${text}`, 'utf16le');
      for (const saved of [utf16, Buffer.from(utf16).swap16()])
        await assert.rejects(linesOf(saved.subarray(0, 1), saved.subarray(1)), {
          code: 'BAD_OPTION',
          message: /is UTF-16.*save it as UTF-8/,
        });
    }
  });

  it('leaves lines of bytes as they are, whatever they begin with', async () => {
    const lines: number[][] = [];
    for await (const line of readLines(chunks(Uint8Array.of(255, 254, 1, 10, 2)), 'bytes'))
      lines.push([...line]);
    assert.deepEqual(lines, [[255, 254, 1], [2]]);
  });

  it('turns JSON and text that Windows has saved into plain UTF-8', () => {
    for (const encoding of ['utf8', 'utf16le'] as const) {
      const json = encodeInput(Buffer.from('\uFEFF{"a":"ä"}', encoding), 'auto');
      assert.deepEqual([json.encoding, Buffer.from(json.bytes).toString()], [Encoding.json, '{"a":"ä"}']);
    }
    const utf16 = Buffer.from('\uFEFFhé\t😀\r\n', 'utf16le');
    for (const saved of [Buffer.from('\uFEFFhé\t😀\r\n'), utf16, Buffer.from(utf16).swap16()]) {
      for (const choice of ['auto', 'text'] as const) {
        const { encoding, bytes } = encodeInput(saved, choice);
        assert.deepEqual([encoding, Buffer.from(bytes).toString()], [Encoding.text, 'hé\t😀\r\n']);
      }
      assert.equal(encodeInput(saved, 'bytes').bytes, saved);
    }
  });

  it('drops the mark of UTF-8, whatever characters follow', () => {
    const { bytes } = encodeInput(Buffer.from('\uFEFF\uFFFD\0'), 'text');
    assert.equal(Buffer.from(bytes).toString(), '\uFFFD\0');
  });

  it('leaves binary data unchanged that begins like a byte order mark', () => {
    for (const hex of ['fffe01000200', 'fffe41', 'fffe00d84100', 'fffe000041000000', 'efbbbfff']) {
      const { encoding, bytes } = encodeInput(Buffer.from(hex, 'hex'), 'auto');
      assert.deepEqual([encoding, Buffer.from(bytes).toString('hex')], [Encoding.bytes, hex]);
    }
  });

  it('reads the same lines however the stream is cut', async () => {
    await fc.assert(
      fc.property(
        fc.array(fc.string({ unit: fc.constantFrom('a', 'é', ' ', '\r') })),
        fc.array(fc.nat(40)),
        async (first, cuts) => {
          const lines = [...first, 'last'];
          const text = Buffer.from(lines.map((line) => `${line}\n`).join(''));
          const parts: Uint8Array[] = [];
          let at = 0;
          for (const cut of cuts) {
            parts.push(text.subarray(at, at + cut));
            at += cut;
          }
          parts.push(text.subarray(at));
          const expected = lines.map((line) => line.replace(/\r$/, ''));
          assert.deepEqual(await linesOf(...parts), expected);
        },
      ),
    );
  });

  it('refuses an endless line', async () => {
    const longest = 'x'.repeat(MOST);
    assert.deepEqual(await linesOf(`${longest}\r`, '\n'), [longest]);
    for (const parts of [
      ['a\n', `${longest}x\n`],
      ['a\n', longest, 'xx'],
      ['a\n', `${longest}x`],
    ]) {
      await assert.rejects(linesOf(...parts), {
        code: 'PAYLOAD_TOO_LARGE',
        message: 'line 2 of standard input is longer than 65536 bytes',
      });
    }
  });

  it('reads a whole stream, up to the same limit', async () => {
    assert.equal(Buffer.from(await readWhole(chunks('a\n', 'b'))).toString(), 'a\nb');
    await assert.rejects(readWhole(chunks('x'.repeat(MOST), 'x'), MOST), { code: 'PAYLOAD_TOO_LARGE' });
  });

  it('detects the encoding without changing the bytes', () => {
    const kinds: [string | Uint8Array, Encoding][] = [
      ['{"a": 1e400}', Encoding.json],
      [' [1]', Encoding.json],
      ['{"a"', Encoding.text],
      ['12', Encoding.text],
      ['"quoted"', Encoding.text],
      ['', Encoding.text],
      [Uint8Array.of(0xff), Encoding.bytes],
    ];
    for (const [input, encoding] of kinds) {
      const bytes = Buffer.from(input);
      const payload = encodeInput(bytes, 'auto');
      assert.equal(payload.encoding, encoding, String(input));
      assert.deepEqual(payload.bytes, bytes);
    }
  });

  it('uses the chosen encoding if the bytes fit it', () => {
    assert.equal(encodeInput(Buffer.from('12'), 'json').encoding, Encoding.json);
    assert.equal(encodeInput(Buffer.from('{}'), 'text').encoding, Encoding.text);
    assert.equal(encodeInput(Buffer.from('{}'), 'bytes').encoding, Encoding.bytes);
    assert.throws(() => encodeInput(Buffer.from('{'), 'json'), { code: 'BAD_OPTION' });
    assert.throws(() => encodeInput(Uint8Array.of(0xff), 'json'), { code: 'BAD_OPTION' });
    assert.throws(() => encodeInput(Uint8Array.of(0xff), 'text'), { code: 'BAD_OPTION' });
  });
});
