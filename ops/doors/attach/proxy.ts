/** Lets `fetch` use the proxy that the SDK and all other commands use. */
import { setGlobalProxyFromEnv } from 'node:http';
import { proxyFor } from '../../../lib/client/transport/dial.js';

/**
 * Node reads the variables by rules of its own: it sends loopback to the proxy, and needs a scheme in the proxy's
 * name. So `proxyFor` decides for each of `urls`, and Node gets the verdict. This holds for the whole process.
 */
export function useProxyFor(urls: readonly URL[]): void {
  const { env } = process;
  const proxy = urls.map((url) => proxyFor(url, env)?.href).find(Boolean);
  if (proxy === undefined) return;
  const direct = urls.filter((url) => proxyFor(url, env) === null).map(({ host }) => host);
  // A redirect may lead to any other host.
  const exceptions = [...direct, env.no_proxy || env.NO_PROXY].join();
  setGlobalProxyFromEnv({ http_proxy: proxy, https_proxy: proxy, no_proxy: exceptions });
}
