/** Writes the module that lib/wire/calls/codecs.d.ts declares, from the compiled tables. */
import { write } from './dist.ts';

/** The fields of each call, by its name. */
type Fields = Record<string, object>;

/** Spells out the loops over the fields of one call. */
function codecOf(call: string, table: object, layout: object): string {
  const title = call[0].toUpperCase() + call.slice(1);
  const placed = Object.keys(layout);
  const rare = Object.keys(table).filter((name) => !placed.includes(name));
  const fields = [...placed.filter((name) => name !== 'rare'), ...rare];
  const each = (names: string[], line: (name: string) => string, separator = '\n  '): string =>
    names.map(line).join(separator);

  const hasRare = each(rare, (name) => `call.${name} !== undefined`, ' || ');
  const rareFields = each(rare, (name) => `${name}: call.${name}`, ', ');
  const packed = (name: string): string =>
    name === 'rare' ? `${hasRare} ? { ${rareFields} } : undefined` : `call.${name}`;
  const unpacked = (name: string): string => (rare.includes(name) ? `${name}: rare?.${name}` : name);
  return `
const { ${each(placed, (name) => `${name}: ${call}_${name}`, ', ')} } = LAYOUTS.${call};

export function pack${title}(out, call) {
  ${each(placed, (name) => `${call}_${name}.pack(out, ${packed(name)});`)}
}

export function unpack${title}(from) {
  ${each(placed, (name) => `const ${name} = ${call}_${name}.unpack(from);`)}
  return { call: '${call}', ${each(fields, unpacked, ', ')} };
}

export function blank${title}() {
  return { call: '${call}', ${each(fields, (name) => `${name}: undefined`, ', ')} };
}
`;
}

export async function writeCodecs(): Promise<void> {
  const compiled = (name: string): Promise<Record<string, Fields>> =>
    import(`../../dist/lib/wire/calls/${name}.js`);
  const [{ TABLES }, { LAYOUTS }] = await Promise.all([compiled('tasks'), compiled('layouts')]);
  const codecs = Object.keys(TABLES).map((call) => codecOf(call, TABLES[call], LAYOUTS[call]));
  write('dist/lib/wire/calls/codecs.js', `import { LAYOUTS } from './layouts.js';\n${codecs.join('')}`);
}
