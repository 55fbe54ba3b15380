// Text from a link or a run reaches the page only as text nodes, never as markup.

/**
 * Typed as an input, whose properties are all that the page uses of any control.
 * @param {string} id
 */
export const byId = (id) => /** @type {HTMLInputElement} */ (document.getElementById(id));

/**
 * Leaves equal text alone, so that screen readers do not repeat it.
 * @param {Element} element
 * @param {string | number} text
 */
export function setText(element, text) {
  if (element.textContent !== String(text)) element.textContent = String(text);
}

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Partial<HTMLElementTagNameMap[Tag]>} [properties]
 */
export const create = (tag, properties) => Object.assign(document.createElement(tag), properties);

/** @param {number} us */
export const seconds = (us) => `${(us / 1e6).toFixed(3)} s`;

/**
 * Shows an error or a notice at the top of the page, or hides it if the text is empty.
 * @param {"error" | "notice"} id
 * @param {string} text
 */
export function showBanner(id, text) {
  const banner = byId(id), before = banner.textContent, charactersMax = 600;
  // A parser's error quotes its line, which can be long, and ends with the cause.
  setText(banner, text.length > charactersMax ? `${text.slice(0, charactersMax / 2)} … ${text.slice(-charactersMax / 2)}` : text);
  banner.hidden = !text;
  if (text && banner.textContent !== before) banner.scrollIntoView({ block: "nearest" });
}

/** @param {unknown} error */
export const showError = (error) => showBanner("error", error instanceof Error ? error.message : String(error));

/**
 * Gives whether the text was copied. Call it before any `await`: Safari allows a write only within the click.
 * @param {Promise<string>} text
 */
export async function copyText(text) {
  // There is no clipboard without HTTPS, and a browser may refuse it.
  try {
    if (typeof ClipboardItem === "undefined") {
      await navigator.clipboard.writeText(await text);
    } else {
      const blob = text.then((it) => new Blob([it], { type: "text/plain" }));
      // A browser that refuses the write never reads it.
      blob.catch(() => {});
      await navigator.clipboard.write([new ClipboardItem({ "text/plain": blob })]);
    }
    return true;
  } catch {
    return false;
  }
}
