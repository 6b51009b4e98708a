// The address of this host in links that are meant for other people.
import { useResource } from "./live.js";

/**
 * `hostctl open` may forward the UI to a name below localhost, which works on this machine only.
 */
export function useOriginForOthers() {
  const url = useResource("/status").data?.url;
  return location.hostname.endsWith(".localhost") && url ? url : location.origin;
}
