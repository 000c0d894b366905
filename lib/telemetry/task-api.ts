/** The routes under `/v1/tasks`, as the command line and the dashboard both call them. Browsers load this file. */
import { MAX_TASK_PAGE, type TaskPage } from '../wire/task.js';

/** A list repeats its parameter. */
export type TaskParameters = Readonly<Record<string, string | number | readonly string[]>>;

/** `path` follows `/v1/tasks`. A refusal rejects with an error that has the broker's `code`. */
export type TaskApi = <T>(method: 'GET' | 'POST', path: string, parameters?: TaskParameters) => Promise<T>;

export const taskPath = (address: string, rest = ''): string => `/${encodeURIComponent(address)}${rest}`;

export const codeOf = (error: unknown): string | undefined => (error as { code?: string }).code;

export async function* pagesOf(api: TaskApi, filter: TaskParameters): AsyncGenerator<TaskPage> {
  let cursor: string | null = null;
  do {
    const page: TaskPage = await api('GET', '', { ...filter, limit: MAX_TASK_PAGE, cursor: cursor ?? [] });
    yield page;
    cursor = page.cursor;
  } while (cursor !== null);
}
