/** Masks the secrets in the text of an error, before it is stored or shown. lib/python/flowbus/_secrets.py has the same pattern. */

/** The password and the keys in a URL, the key in a header, and a quoted field. Each has a group for the text before it. */
const SECRET_TEXT =
  /(:\/\/[^\s/:@]*:)[^\s/@]+(?=@)|([?&][\w-]*(?:key|token|secret|password|sig|signature)=)[^\s&"']+|(\bBearer (?=[a-z]*[\d_.-]+\w)|\bauthorization: ?Basic |\bapi-key: ?)[\w.~+/=-]+|((?:api.?key|authorization|password|secret|_token)["']?(?:: ?|=)["'])[^"']+/gi;

export function masked(text: string): string {
  return text.replace(SECRET_TEXT, '$1$2$3$4***');
}
