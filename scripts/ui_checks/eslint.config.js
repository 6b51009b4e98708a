// ESLint's recommended rules for the web UI. Paths are relative to the repository's root, where run.sh starts it.
import js from "@eslint/js";
import globals from "globals";

// Unchecked files, each by its name: a new file beside them is checked.
const UNCHECKED = [
  "ui/app.js", "ui/lib/action.js", "ui/lib/api.js", "ui/lib/chart.js", "ui/lib/files.js", "ui/lib/fmt.js", "ui/lib/icons.js",
  "ui/lib/inputs.js", "ui/lib/jobs.js", "ui/lib/live.js", "ui/lib/logview.js", "ui/lib/overlap.js", "ui/lib/owners.js", "ui/lib/page.js",
  "ui/lib/palette.js", "ui/lib/problems.js", "ui/lib/router.js", "ui/lib/session.js", "ui/lib/strip.js",
  "ui/lib/table.js", "ui/lib/terminal.js", "ui/lib/timeline.js", "ui/lib/toast.js", "ui/lib/top.js", "ui/lib/tryit.js",
  "ui/lib/waterfall.js", "ui/pages/admin.js", "ui/pages/app.js", "ui/pages/apps.js", "ui/pages/build.js", "ui/pages/builds.js",
  "ui/pages/call.js", "ui/pages/calls.js", "ui/pages/cloud.js", "ui/pages/container.js", "ui/pages/containers.js", "ui/pages/endpoints.js",
  "ui/pages/events.js", "ui/pages/function.js", "ui/pages/gpus.js", "ui/pages/host.js", "ui/pages/hosts.js", "ui/pages/image.js",
  "ui/pages/images.js", "ui/pages/instance.js", "ui/pages/job.js", "ui/pages/login.js", "ui/pages/objects.js", "ui/pages/overlap.js",
  "ui/pages/overview.js", "ui/pages/queue.js", "ui/pages/sandbox.js", "ui/pages/sandboxes.js", "ui/pages/schedules.js",
  "ui/pages/secrets.js", "ui/pages/usage.js", "ui/pages/volume.js", "ui/pages/volumes.js",
];

export default [
  { ignores: ["ui/vendor/", ...UNCHECKED] },
  js.configs.recommended,
  {
    languageOptions: { globals: globals.browser },
    rules: {
      eqeqeq: ["error", "smart"],
      "no-restricted-properties": ["error", { property: "innerHTML", message: "Users' text must stay text." }],
    },
  },
  {
    files: ["ui/pages/*/*.js", "ui/pages/welcome.js", "ui/lib/{access,attachments,drivers,form,my_work,navigation,new_job,sharing}.js"],
    rules: { "max-len": ["error", 100] },
  },
];
