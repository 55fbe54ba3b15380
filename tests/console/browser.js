// Chromium, from the PATH or from CHROMIUM. It resolves no name, so it reaches nothing but the nodes.

import { existsSync } from "node:fs";
import { chromium } from "playwright-core";

export function launch() {
  const names = ["chromium", "chromium-browser", "google-chrome", "chrome"];
  const places = process.env.PATH.split(":").flatMap((folder) => names.map((name) => `${folder}/${name}`));
  const executablePath = process.env.CHROMIUM ?? places.find(existsSync);
  if (!executablePath) throw new Error("there is no Chromium on the PATH; install it, or set CHROMIUM");
  return chromium.launch({
    executablePath,
    args: [
      "--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update",
      "--disable-sync", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    ],
  });
}
