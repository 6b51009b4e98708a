// The fields in which a person ticks the volumes and secrets of new work.
import { html, useState } from "../vendor/preact.js";
import { allows } from "./access.js";
import { useResource } from "./live.js";
import { fullName } from "./owners.js";
import { who } from "./session.js";

/**
 * Return the ticked objects of a list, and the fields. An operator's list has everybody's objects,
 * of which the private ones are not offered.
 * @param {string} path @param {string} title @param {(each: api.ObjectInfo) => string} labelOf
 */
function useTicks(path, title, labelOf) {
  /** @type {api.ObjectInfo[]} */
  const all = useResource(path, "state").data?.items ?? [];
  const offered = all
    .filter((each) => each.name && each.environment === "main")
    .filter((each) => !each.is_private || each.owner === who.value?.name);
  const [ids, setIds] = useState(/** @type {string[]} */ ([]));
  /** @param {string} id */
  const toggle = (id) => setIds(ids.includes(id) ? ids.filter((e) => e !== id) : [...ids, id]);
  const fields = offered.length > 0 && html`<fieldset class="ticks"><legend>${title}</legend>
    ${offered.map((each) => html`<label class="check">
      <input type="checkbox" checked=${ids.includes(each.id)} onChange=${() => toggle(each.id)} />
      ${` ${labelOf(each)}`}</label>`)}
  </fieldset>`;
  return { chosen: offered.filter((each) => ids.includes(each.id)), fields };
}

/** @param {api.ObjectInfo} volume */
const isReadOnly = (volume) => !allows(volume, "change");

/** Return the fields, the parts of the request, and the options of `hostctl` that do the same. */
export function useAttachments() {
  const volumes = useTicks("/objects?kind=volume", "Volumes, which appear in /mnt",
    (each) => fullName(each) + (isReadOnly(each) ? " (read-only)" : ""));
  const secrets = useTicks("/secrets", "Secrets", fullName);
  /** Of two namesakes, the colleague's gets another directory. @param {api.ObjectInfo} volume */
  const pathOf = (volume) => {
    const isAlone = volumes.chosen.every((each) => each === volume || each.name !== volume.name);
    return `/mnt/${isAlone ? volume.name : fullName(volume).replace("/", "-")}`;
  };
  const mounts = volumes.chosen.map((each) => (
    { kind: "volume", volume_id: each.id, path: pathOf(each), read_only: isReadOnly(each) }));
  /** @param {api.ObjectInfo} each */
  const mountText = (each) => `${fullName(each)}:${pathOf(each)}${isReadOnly(each) ? ":ro" : ""}`;
  return {
    fields: html`${volumes.fields}${secrets.fields}`,
    wanted: { mounts, secrets: secrets.chosen.map((each) => each.id) },
    words: [
      ...volumes.chosen.flatMap((each) => ["--volume", mountText(each)]),
      ...secrets.chosen.flatMap((each) => ["--secret", fullName(each)]),
    ],
  };
}
