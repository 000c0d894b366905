/** The topics that agents use, and the patterns that match them. */

export const TOPICS = ['chat.room', 'chat.hall', 'jobs.a', 'jobs.b.c', 'news'];
export const PATTERNS = ['chat.*', 'jobs.**', '**'];
/** Topics of assured messages; nobody subscribes to them without a group. */
export const WORK = ['work.build', 'work.test'];
/** Ordering keys of assured messages. */
export const KEYS = ['red', 'green', 'blue'];
/** Topics with retained values. The model judges only the last value of each, so there are many. */
export const VALUES = Array.from({ length: 100 }, (_, i) => `state.lamp-${i}`);
export const ALL_VALUES = 'state.*';

const expressions = new Map<string, RegExp>();

/** Whether a pattern matches a topic. It is independent of the product's matcher, so bugs there show up. */
export function matches(pattern: string, topic: string): boolean {
  let expression = expressions.get(pattern);
  if (expression === undefined) {
    const levels = pattern
      .split('.')
      .map((level) => (level === '**' ? '(\\..+)?' : level === '*' ? '\\.[^.]+' : `\\.${level}`));
    expression = new RegExp(`^${levels.join('')}$`);
    expressions.set(pattern, expression);
  }
  return expression.test(`.${topic}`);
}
