// The fields in which a person ticks the volumes and secrets of new work.
import { html } from "../vendor/preact.js";
import { allows } from "./access.js";
import { Field } from "./form.js";
import { useResource } from "./live.js";
import { fullName } from "./owners.js";
import { who } from "./session.js";

/** @typedef {import("./form.js").Form} Form */

/**
 * Return the objects of a list that can be ticked. An operator's list has everybody's objects, of
 * which the private ones are not offered.
 * @param {string} path
 */
function useOffered(path) {
  /** @type {api.ObjectInfo[]} */
  const all = useResource(path, "state").data?.items ?? [];
  return all
    .filter((each) => each.name && each.environment === "main")
    .filter((each) => !each.is_private || each.owner === who.value?.name);
}

/** @param {api.ObjectInfo} volume */
const isReadOnly = (volume) => !allows(volume, "change");

/** @param {api.ObjectInfo} volume */
const labelOf = (volume) => fullName(volume) + (isReadOnly(volume) ? " (read-only)" : "");

/** @param {string} title @param {api.ObjectInfo[]} offered @param {typeof labelOf} label */
const ticks = (title, offered, label) =>
  offered.length > 0 &&
  html`<fieldset class="ticks"><legend>${title}</legend>
    ${offered.map((e) => html`<${Field} type="checkbox" name=${e.id} label=${label(e)} />`)}
  </fieldset>`;

/** Return the fields, and the functions that make a request and options of `hostctl` of them. */
export function useAttachments() {
  const volumes = useOffered("/objects?kind=volume");
  const secrets = useOffered("/secrets");

  /** @param {Form} form */
  function mountsOf({ values }) {
    const chosen = volumes.filter((each) => values[each.id]);
    return chosen.map((volume) => {
      // Of two namesakes, the colleague's gets another directory.
      const isAlone = chosen.every((each) => each === volume || each.name !== volume.name);
      return { volume, path: `/mnt/${isAlone ? volume.name : fullName(volume).replace("/", "-")}` };
    });
  }

  /** @param {Form} form */
  function wanted(form) {
    const ticked = form.changed.filter((name) => /^[a-z]{2}-[0-9a-z]{26}$/.test(name));
    if (!ticked.every((id) => [...volumes, ...secrets].some((each) => each.id === id))) {
      throw new Error("A volume or secret that you have ticked is gone. Go back, and begin anew");
    }
    const mounts = mountsOf(form).map(({ volume, path }) => ({
      kind: "volume",
      volume_id: volume.id,
      path,
      read_only: isReadOnly(volume),
    }));
    return { mounts, secrets: secrets.map((each) => each.id).filter((id) => form.values[id]) };
  }

  /** @param {Form} form */
  const words = (form) => [
    ...mountsOf(form).flatMap(({ volume, path }) => [
      "--volume",
      `${fullName(volume)}:${path}${isReadOnly(volume) ? ":ro" : ""}`,
    ]),
    ...secrets.flatMap((each) => (form.values[each.id] ? ["--secret", fullName(each)] : [])),
  ];

  const fields = html`${ticks("Volumes, which appear in /mnt", volumes, labelOf)}
    ${ticks("Secrets", secrets, fullName)}`;
  return { fields, wanted, words };
}
