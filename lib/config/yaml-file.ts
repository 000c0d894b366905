/** Reads the YAML of a file of settings or rights. It refuses text that the parser would silently misread. */
import { createRequire } from 'node:module';
import type { Document, ErrorCode, Node, Scalar, YAMLMap } from 'yaml';
import { DOT_BETWEEN_THOUSANDS, THOUSANDS_MISREAD } from './misreadings.js';

/** The message quotes no value, because a value may be a secret. */
export class YamlError extends Error {
  readonly line: number;

  constructor(line: number, message: string) {
    super(message);
    this.line = line;
  }
}

const USE_QUOTES = 'put text with "*", "!", "$" or ": " in quotes';
/** YAML drops an unknown tag. That would turn `!secret.**` or `! secret.**` from a denial into a right. */
const TAG = `YAML takes "!" for the start of a tag; ${USE_QUOTES}`;
/** These tags only confirm a plain type. */
const PLAIN_TAG = /^tag:yaml\.org,2002:(?:str|int|float|bool|null|map|seq)$/;

/** Replaces the parser's own message, by its error code. */
const MISTAKES: Readonly<Partial<Record<ErrorCode, string>>> = {
  TAB_AS_INDENT: 'a tab indents it; indent with spaces',
  BLOCK_AS_IMPLICIT_KEY: `it has a mapping where a value belongs; check its indentation and the next line's, or ${USE_QUOTES}`,
  MULTIPLE_DOCS: 'a second document begins; remove the "---" or "..." between the two',
  NON_STRING_KEY: `a key is not text; ${USE_QUOTES}`,
  TAG_RESOLVE_FAILED: TAG,
};

/** YAML takes each of these as part of a name. An entry or a denial would then match nothing. */
const CURLY_QUOTE = /^[‘’‚“”„]/;
const INVISIBLE = /[\u00ad\u200b\u200e\u200f\u2060\ufeff]/;
/** The decoder puts this in the place of a byte that is not UTF-8. */
const UNDECODED = '\ufffd';

function scalarProblem({ type, value, source = '' }: Scalar): string | null {
  if (typeof value === 'number' && DOT_BETWEEN_THOUSANDS.test(source))
    return `its number ${THOUSANDS_MISREAD}`;
  if (type === 'PLAIN' && CURLY_QUOTE.test(source)) return `it has curly quotes; replace them with ' or "`;
  if (INVISIBLE.test(source)) return 'it has an invisible character; type the line again';
  return source.includes(UNDECODED) ? 'it is in another encoding; save the file as UTF-8' : null;
}

/** The first key that a mapping has twice, or null. The parser's own check takes quadratic time. */
function repeatedKey({ items }: YAMLMap<Scalar>): Scalar | null {
  const seen = new Set<unknown>();
  for (const { key } of items) {
    if (seen.has(key.value)) return key;
    seen.add(key.value);
  }
  return null;
}

/** Keys stay text as written, so `007` is not `7`. Throws YamlError. */
export function parseYaml(given: string): Document {
  // Loaded lazily, because most brokers start without a file.
  const yaml = createRequire(import.meta.url)('yaml') as typeof import('yaml');
  // The parser does not end a line at a lone CR, so a comment would swallow the rest of the file.
  const text = given.replace(/\r\n?/g, '\n');
  const refuse = (offset: number, message: string): never => {
    throw new YamlError(text.slice(0, offset).split('\n').length, message);
  };
  if (text.includes('\0')) refuse(text.indexOf('\0'), 'it has a zero byte; save the file as UTF-8');
  const document = yaml.parseDocument(text, { stringKeys: true, uniqueKeys: false, prettyErrors: false });
  const [mistake] = [...document.errors, ...document.warnings];
  if (mistake !== undefined)
    refuse(mistake.pos[0], MISTAKES[mistake.code] ?? `${mistake.message.split(/: |\n/)[0]}; ${USE_QUOTES}`);

  const anchors = new Set<string | undefined>();
  const check = (node: Node, problem: string | null): void => {
    if (problem !== null) refuse(node.range?.[0] ?? 0, problem);
  };
  yaml.visit(document, {
    Alias: (_, node) => check(node, anchors.has(node.source) ? null : `"*" names no anchor; ${USE_QUOTES}`),
    Value(place, node) {
      anchors.add(node.anchor);
      check(node, node.tag === undefined || PLAIN_TAG.test(node.tag) ? null : TAG);
      if (yaml.isScalar(node)) {
        check(node, scalarProblem(node));
        // Only YAML 1.1 merges. In later versions `<<` is a name like any other.
        if (place === 'key' && node.value === '<<' && document.directives.yaml.version !== '1.1')
          check(node, 'merge keys ("<<") are not supported; write the fields out');
      } else if (yaml.isMap<Scalar>(node)) {
        const key = repeatedKey(node);
        if (key !== null) check(key, 'its key is there twice; merge the two entries');
      }
    },
  });
  return document;
}
