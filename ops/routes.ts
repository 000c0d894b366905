/** The HTTP routes that ops/ adds to a node. Pass them to `startNode` as the option `routes`. */
import type { AddedRoute } from '../shards/serving/connections/http/added-routes.js';

export const OPS_ROUTES: readonly AddedRoute[] = [
  // The page holds no data, and must load before it can ask for a token.
  {
    path: '/',
    needs: 'nothing',
    methods: ['GET'],
    module: new URL('dashboard/serve.js', import.meta.url).href,
  },
  {
    path: '/v1/links/:link',
    needs: 'nothing',
    cors: true,
    isLink: true,
    methods: ['GET'],
    module: new URL('dashboard/serve-link.js', import.meta.url).href,
  },
];

/** The address of the dashboard of the node that listens on `url`. */
export function dashboardUrl(url: string): string {
  return `${url.replace(/^ws/, 'http')}/`;
}
