// Small drawings for the navigation: strokes on a grid of 16, in the colour of the text beside them.
import { html } from "../vendor/preact.js";

const STROKES = /** @type {Record<string, string>} */ ({
  overview: "M2.5 2.5h4.5v5h-4.5zM9 2.5h4.5v3H9zM9 7.5h4.5v6H9zM2.5 9.5h4.5v4h-4.5z",
  queue: "M2.5 4h.01M2.5 8h.01M2.5 12h.01M5.5 4h8M5.5 8h8M5.5 12h5",
  workspaces: "M3 3.5h10v7H3zM1.5 13h13",
  usage: "M2.5 13.5h11M4.5 11V8M8 11V3M11.5 11V6",
  apps: "M8 1.8 13.6 5v6L8 14.2 2.4 11V5zM2.4 5 8 8.2 13.6 5M8 8.2v6",
  calls: "M2.5 4h5M5.5 8h6M9.5 12h4",
  containers: "M2.5 3.5h11v9h-11zM5.5 3.5v9M8 3.5v9M10.5 3.5v9",
  sandboxes: "M2.5 3.5h11v9h-11zM5 6.5 7 8l-2 1.5M8.5 10h2.5",
  schedules: "M8 2.2a5.8 5.8 0 1 0 0 11.6A5.8 5.8 0 0 0 8 2.2M8 5v3.2l2.2 1.4",
  endpoints: "M8 2.2a5.8 5.8 0 1 0 0 11.6A5.8 5.8 0 0 0 8 2.2M2.2 8h11.6M8 2.2c3.4 3.4 3.4 8.2 0 11.6M8 2.2c-3.4 3.4-3.4 8.2 0 11.6",
  images: "M8 2.2 14 5.2 8 8.2 2 5.2zM2 8l6 3 6-3M2 10.8l6 3 6-3",
  volumes: "M2 4.2h4.2l1.4 1.6H14v7H2z",
  objects: "M6 2.5c-2 0-1.2 3.2-1.6 4.4C4.2 7.6 3 8 3 8s1.2.4 1.4 1.1c.4 1.2-.4 4.4 1.6 4.4M10 2.5c2 0 1.2 3.2 1.6 4.4.2.7 1.4 1.1 1.4 1.1s-1.2.4-1.4 1.1c-.4 1.2.4 4.4-1.6 4.4",
  secrets: "M5.2 6.2a3 3 0 1 0 0 6 3 3 0 0 0 0-6M7.4 7.1 13 2.5M10.6 4.5l1.8 2",
  hosts: "M2.5 2.5h11v4.5h-11zM2.5 9h11v4.5h-11zM5 4.75h.01M5 11.25h.01",
  gpus: "M4 4h8v8H4zM6.5 6.5h3v3h-3zM6 1.8V4M10 1.8V4M6 12v2.2M10 12v2.2M1.8 6H4M1.8 10H4M12 6h2.2M12 10h2.2",
  cloud: "M4.6 12.5a2.9 2.9 0 0 1-.3-5.8 3.9 3.9 0 0 1 7.5.6 2.6 2.6 0 0 1-.2 5.2z",
  events: "M1.8 8h2.7l2-4.8 3 9.6 2-4.8h2.7",
  admin: "M8 2.2a2.7 2.7 0 1 0 0 5.4 2.7 2.7 0 0 0 0-5.4M2.8 13.8c.4-3 2.4-4.4 5.2-4.4s4.8 1.4 5.2 4.4",
});

/** @param {{name: string}} props of a page: the first part of its address */
export const Icon = ({ name }) => html`<svg class="icon" viewBox="0 0 16 16" aria-hidden="true"><path d=${STROKES[name || "overview"]} /></svg>`;
