/** Writes the module that lib/wire/calls/codecs.d.ts declares. build-sdk.js loads this file before it bundles. */
import { LAYOUTS } from '../dist/lib/wire/calls/layouts.js';
import { TABLES } from '../dist/lib/wire/calls/tasks.js';
import { replaceFile } from './replace-file.js';

/** Spells out the loops over the fields of one call. */
function codecOf(call) {
  const title = call[0].toUpperCase() + call.slice(1);
  const placed = Object.keys(LAYOUTS[call]);
  const rare = Object.keys(TABLES[call]).filter((name) => !placed.includes(name));
  const fields = [...placed.filter((name) => name !== 'rare'), ...rare];
  const each = (names, line, separator = '\n  ') => names.map(line).join(separator);

  const hasRare = each(rare, (name) => `call.${name} !== undefined`, ' || ');
  const rareFields = each(rare, (name) => `${name}: call.${name}`, ', ');
  const packed = (name) => (name === 'rare' ? `${hasRare} ? { ${rareFields} } : undefined` : `call.${name}`);
  const unpacked = (name) => (rare.includes(name) ? `${name}: rare?.${name}` : name);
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

const codecs = Object.keys(TABLES).map(codecOf);
replaceFile('dist/lib/wire/calls/codecs.js', `import { LAYOUTS } from './layouts.js';\n${codecs.join('')}`);
