// @ts-check
// The dialog that asks before each change, and its fields.

import { $, h, render } from "./dom.js";
import * as format from "./format.js";
import { prose } from "./parts.js";

/** @typedef {Record<string, string>} Values */

/**
 * @typedef {object} Question
 * @property {string} question
 * @property {string} consequence
 * @property {unknown} [fields]
 * @property {string} verb
 * @property {string} [dismissal] The label of the other button.
 * @property {boolean} [destroys]
 * @property {(values: Values) => Promise<string | undefined>} [foresee] What these values would destroy. The reader
 *   then has to confirm a second time.
 * @property {(values: Values) => Promise<string>} perform Resolves to what it has done.
 */

const VERBATIM = { autocomplete: "off", autocapitalize: "off", spellcheck: "false" };

/** @type {(name: string, label: unknown, value?: string | null, others?: object) => unknown} */
export const field = (name, label, value, others) => h("label", {}, label, h("input", { name, value, ...VERBATIM, ...others }));

/** @type {(name: string, label: string, rows: number) => unknown} */
export const lines = (name, label, rows) => h("label", {}, label, h("textarea", { name, rows, ...VERBATIM }));

/** @type {(title: string, ...fields: unknown[]) => unknown} */
export const more = (title, ...fields) => h("details", {}, h("summary", {}, title), fields);

/**
 * Resolves to what was done, or to nothing if the dialog was cancelled. A request cannot be taken back, so its outcome
 * is reported even if the dialog has been closed.
 * @param {Question} it
 * @returns {Promise<string | undefined>}
 */
export function confirm({ question, consequence, fields, verb, dismissal = "Cancel", destroys, foresee, perform }) {
  const dialog = /** @type {HTMLDialogElement} */ ($("confirm"));
  /** @type {Promise<string> | undefined} */
  let pending;
  let [isOpen, isBusy, wasSent, failure, warnedOf] = [true, false, false, "", ""];

  /** @param {Values} values */
  async function submit(values) {
    const loss = JSON.stringify(values) !== warnedOf && await foresee?.(values);
    if (loss) {
      warnedOf = JSON.stringify(values);
      throw new Error(`${loss}; press “${verb}” again to confirm`);
    }
    if (!isOpen) return;
    [pending, wasSent] = [perform(values), true];
    draw();
    await pending;
    if (isOpen) dialog.close();
  }

  /** @param {SubmitEvent & { target: HTMLFormElement }} event */
  function onsubmit(event) {
    event.preventDefault();
    if (isBusy) return;
    [isBusy, failure] = [true, ""];
    draw();
    submit(/** @type {Values} */ (Object.fromEntries(new FormData(event.target)))).catch((error) => {
      [pending, isBusy, failure] = [undefined, false, `${format.capital(error.message)}.`];
      draw();
      $("failure")?.scrollIntoView({ block: "nearest" });
    });
  }

  /** @param {KeyboardEvent & { target: Element, currentTarget: HTMLFormElement }} event */
  function onkeydown(event) {
    const submits = event.key === "Enter" && (event.ctrlKey || event.metaKey) && event.target.matches("textarea");
    if (submits) event.currentTarget.requestSubmit();
  }

  const draw = () => isOpen && render(dialog, h("form", { onsubmit, onkeydown },
    h("h2", { id: "question" }, question),
    h("p", { id: "consequence" }, consequence),
    h("div", { class: "inputs" }, fields),
    h("p", { id: "failure", class: "bad", role: "alert" }, failure !== "" && prose(failure)),
    h("p", { id: "busy", role: "status" }, pending && "Waiting for the node. Closing this does not stop the request."),
    h("div", { class: "row" },
      h("button", { type: "button", onclick: () => dialog.close() }, wasSent ? "Close" : dismissal),
      h("button", { class: destroys ? "primary bad" : "primary", "aria-disabled": String(isBusy) }, verb))));

  dialog.replaceChildren();
  draw();
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.onclose = () => {
      isOpen = false;
      resolve(pending);
    };
  });
}
