// Who uses this browser, and what they may do.
import { signal } from "../vendor/preact.js";
import { isSignedOut, request } from "./api.js";

/** From the least; each may do all that those before it may. */
export const ROLES = ["viewer", "user", "operator", "admin"];

/** The person, or null when nobody is signed in. */
export const who = signal(/** @type {{name: string, role: string, user_id: string} | null} */ (null));

/** Whether only owners and operators change things; false: all is shared. As of when the page was loaded. */
export const hasOwnership = signal(false);

/** Why this needs somebody else; empty: it does not. @param {string} role the least that may do it */
export function refusal(role) {
  const own = who.value?.role ?? "viewer";
  return ROLES.indexOf(own) >= ROLES.indexOf(role) ? "" : `this needs the role ${role}, you are ${own}`;
}

/** Learn who this browser is. @returns {Promise<boolean>} whether somebody is signed in */
export async function recall() {
  try {
    who.value = await request("GET", "/session");
    recallPolicy();
  } catch (/** @type {any} */ error) {
    if (error.status !== 401) throw error;
    who.value = null;
  }
  return who.value !== null;
}

/** @param {string} code of a one-time link, or a token */
export async function signIn(code) {
  who.value = await request("POST", "/session", { code });
  recallPolicy();
}

/** Nothing waits for it: without an answer buttons stay enabled, and the host refuses what it must. */
const recallPolicy = () => request("GET", "/cluster/policy").then((policy) => (hasOwnership.value = policy.ownership), () => {});

let stopWatching = () => {};

/** When the session ends, lead to the page that signs in, and from there back to this one. */
export function signInAgainWhenNeeded() {
  stopWatching = isSignedOut.subscribe((isSo) => {
    if (isSo) location.replace(`/login?${new URLSearchParams({ ended: "1", next: location.pathname + location.search })}`);
  });
}

export async function signOut() {
  stopWatching();
  const reply = await request("DELETE", "/session").catch((error) => {
    signInAgainWhenNeeded();
    throw error;
  });
  if (reply?.note) alert(`This browser is signed out. ${reply.note}`);
  location.assign("/login");
}
