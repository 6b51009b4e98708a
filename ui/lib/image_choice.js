// The image of new work: the field that chooses it, and the build of the default one.
import { html } from "../vendor/preact.js";
import { APIError, noAnswer, problemOf } from "./api.js";
import { Field, fieldError } from "./form.js";
import { useResource } from "./live.js";

const DEBIAN = { op: "from", image: "debian_slim" };
export const PLAIN_DEBIAN = { steps: [DEBIAN] };

const PACKAGES =
  "ca-certificates curl git iputils-ping less man-db nano openssh-client procps rsync sudo tmux" +
  " vim-tiny bash coreutils findutils git-man grep sed tar";
const DEVELOPER_SETUP = [
  "echo 'path-include=/usr/share/man/*' > /etc/dpkg/dpkg.cfg.d/95man",
  "apt-get update",
  `DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends --reinstall ${PACKAGES}`,
  "rm -rf /var/lib/apt/lists/*",
].join(" && ");

/** The recipe of `hostctl workspace create`, so that both get one image. A test compares them. */
export const DEVELOPER_DEBIAN = { steps: [DEBIAN, { op: "run", command: DEVELOPER_SETUP }] };

/**
 * Build an image for the hosts that can take some work, and return its id.
 * @param {object} recipe @param {object} work @param {AbortSignal} [signal]
 * @returns {Promise<string>}
 */
export async function buildImage(recipe, work, signal) {
  const answer = await fetch("/api/v1/builds", {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify({ recipe, work }),
    signal,
  }).catch((error) => Promise.reject(signal?.aborted ? error : noAnswer()));
  if (!answer.ok) throw new APIError(await problemOf(answer));
  const last = JSON.parse((await answer.text()).trim().split("\n").at(-1) || "{}");
  if (last.kind === "done") return last.image_id;
  throw last.problem ? new APIError(last.problem) : noAnswer("the build broke off", "try again");
}

/**
 * Return the field "image", and the function that gives the id of the chosen image.
 * @param {string} defaultText @param {object} recipe They describe the default image.
 */
export function useImageChoice(defaultText, recipe) {
  /** @type {api.ImageInfo[]} */
  const images = useResource("/images", "state").data?.items ?? [];
  const names = images.flatMap((image) => image.names.slice(0, 1));
  const options = [["", defaultText], ...names.map((name) => [name, name])];

  /** @param {import("./action.js").Attempt} attempt @param {object} work */
  async function idOf({ form, signal, tell }, work) {
    const name = form.values.image;
    if (!name) {
      tell("Preparing the image. The first time in a lab, this takes about a minute.");
      return buildImage(recipe, work, signal);
    }
    const chosen = images.find((image) => image.names[0] === name);
    if (!chosen) throw fieldError("image", `the image ${name} has been deleted`);
    return chosen.id;
  }
  return { field: html`<${Field} name="image" label="Image" options=${options} />`, idOf };
}
