/** The options of the TypeScript SDK, from their doc comments as TypeDoc reads them. */
import { fileURLToPath } from 'node:url';
import { Application, type DeclarationReflection, ReflectionKind } from 'typedoc';
import { blocks, code } from './markdown.js';
import { type ListedOption, OptionLists } from './option-lists.js';

/** In the order of the page. A shared option is explained at the first type that has it. */
const TYPES = [
  ...['ConnectOptions', 'ReconnectOptions', 'TaskOptions', 'Retry', 'Budget'],
  ...['MailboxOptions', 'BreakerOptions', 'WorkOptions', 'StepOptions', 'ToolOptions', 'AskOptions'],
  ...[
    'PromiseOptions',
    'ResolveOptions',
    'StateOptions',
    'AskerStateOptions',
    'EntryOptions',
    'UsageOptions',
  ],
  ...['FetchOptions', 'Quota', 'QuotaOptions', 'TurnOptions', 'AskedTurnOptions', 'ShareOptions'],
  ...['ScheduleOptions', 'ScheduleListOptions', 'SendOptions', 'AssuredOptions', 'PublishOptions'],
  ...['RequestOptions', 'ReplyOptions', 'ServeOptions', 'SubscribeOptions', 'FlushOptions', 'DrainOptions'],
];

/** docs/task-record.md has the filters of a list for all protocols. */
const DESCRIBED_ELSEWHERE = 'TaskListOptions';

async function exportedInterfaces(): Promise<DeclarationReflection[]> {
  const app = await Application.bootstrap({
    entryPoints: [fileURLToPath(new URL('../../lib/client/types.d.ts', import.meta.url))],
    tsconfig: fileURLToPath(new URL('../../../ops/reference/tsconfig.json', import.meta.url)),
    skipErrorChecking: true,
    disableSources: true,
    sort: ['source-order'],
    logLevel: 'Error',
  });
  const project = await app.convert();
  if (project === undefined) throw new Error('TypeDoc cannot read the declarations of the SDK');
  return project.getChildrenByKind(ReflectionKind.Interface);
}

/** Joins the lines of a doc comment, and indents its paragraphs and lists to fit into an item of a list. */
function commentOf({ comment }: DeclarationReflection): string {
  const text = comment?.summary.map((part) => part.text).join('') ?? '';
  return text.replace(/(?<!\n)\n(?!\n|- )/g, ' ').replace(/\n(?!\n)/g, '\n  ');
}

function optionOf(option: DeclarationReflection): ListedOption {
  const text = commentOf(option);
  if (text === '') throw new Error(`${option.getFullName()} has no doc comment`);
  return { name: option.name, text: `${code(option.name)}: ${text}` };
}

export async function sdkOptions(): Promise<string> {
  const interfaces = await exportedInterfaces();
  const unlisted = interfaces.find(
    ({ name }) => name.endsWith('Options') && ![...TYPES, DESCRIBED_ELSEWHERE].includes(name),
  );
  if (unlisted !== undefined)
    throw new Error(`add ${unlisted.name} to TYPES in ops/reference/sdk-options.ts`);
  const lists = new OptionLists();
  return blocks(
    TYPES.flatMap((name) => {
      const type = interfaces.find((one) => one.name === name)!;
      const link = `[${name}](#${name.toLowerCase()})`;
      return [`## ${name}`, commentOf(type), lists.next(link, type.children!.map(optionOf))];
    }),
  );
}
