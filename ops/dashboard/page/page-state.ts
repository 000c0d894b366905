/** The state that all views share. */
import { type ComponentChildren, createContext } from 'preact';
import { useContext } from 'preact/hooks';
import type { Whoami } from '../../../shards/serving/connections/http/whoami.js';

export interface PageState {
  readonly may: Whoami['may'];
  readonly clustered: boolean;
  /** Counts the changes made on this page. Views load their data again after each. */
  readonly changes: number;
  /** Makes a change, and then shows its result or its error. */
  change(action: () => Promise<string>): Promise<void>;
  /** The result of the last change. A dialog shows it too, because it covers the page. */
  readonly outcome: ComponentChildren;
  /** Names what the view shows, for the title of the browser's tab. */
  setSubject(subject: string | null): void;
}

export const PageStateContext = createContext<PageState | null>(null);

export const usePageState = (): PageState => useContext(PageStateContext)!;
