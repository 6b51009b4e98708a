// What the web UI and the site of a workspace both know about its tools.

/** Each tool's path in the site of a workspace, its name, and what it is for. */
export const TOOLS = /** @type {[string, string, string][]} */ ([
  ["jupyter", "JupyterLab", "Notebooks, with a kernel that borrows a GPU"],
  ["code", "VS Code", "An editor with a debugger and extensions"],
  ["terminal", "Terminal", "A shell that goes on when you close the tab"],
]);

/** Also the tools that are opened from elsewhere: TensorBoard from the page of a job. */
export const ALL_TOOLS = /** @type {[string, string, string][]} */ ([
  ...TOOLS,
  ["tensorboard", "TensorBoard", "The curves of jobs"],
]);

/** The command of a terminal. In tmux it outlasts the tab, and the next tab finds it again. */
export const LASTING_SHELL = {
  args: [
    "/bin/sh",
    "-c",
    // tmux keeps the earlier lines, and lets the wheel scroll them only with this option.
    "command -v tmux >/dev/null && exec tmux new-session -A -s browser \\; set-option mouse on;" +
      " command -v bash >/dev/null && exec bash -l; exec sh -l",
  ],
};

/** How long a workspace may take to start or stop: it may wait in the queue, or save its files. */
export const WAIT_MS = 900_000;
