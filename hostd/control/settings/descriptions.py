"""Describes each setting once, for docs/reference/configuration.md and for the web UI.

The texts are Markdown, and their links start from that page. ``make reference`` adds each setting's
default and range from ``config.py``, and fails if a setting has no description.
"""

from __future__ import annotations

import re

DESCRIPTIONS = {
    "data_dir": (
        "The directory for everything that must persist: blobs, images, the cluster's state and"
        " logs."
    ),
    "run_dir": (
        "The directory for sockets, mounts and the OCI bundles of containers. It may be emptied"
        " at a reboot. The path can have at most 60 characters, because the paths of sockets begin"
        " with it."
    ),
    "log_level": (
        "How much the daemon logs: `debug`, `info`, `warning` or `error`. The log goes to"
        " standard error."
    ),
    "api.listen": (
        "The address and port on which users connect with a token. `0.0.0.0:7900` lets other"
        " machines connect, over TLS. If empty, only the Unix socket is served."
    ),
    "api.certificate": (
        "A PEM file with [your site's certificate chain](../admin/network.md) for this host. If"
        " empty, the cluster's own certificate authority (CA) signs a certificate."
    ),
    "api.key": (
        "A PEM file with the key of `api.certificate`. If empty, the key is in the same file as"
        " the certificate."
    ),
    "api.callback_networks": (
        "IPv4 networks, separated by commas, that [webhooks](sdk.md#webhooks) may be sent to in"
        " addition to public addresses. Every user can then make the leader send POST requests"
        " there."
    ),
    "api.oidc_issuer": (
        "The public `https://` address at which cloud providers find the key of this cluster's"
        " [identity tokens](sdk.md#roles-instead-of-keys). If empty, the cluster issues no"
        " identity tokens."
    ),
    "api.leaderless_s": (
        "For how long after its last contact with a leader a host [lists work and lets people"
        " into running containers](host-failures.md#no-host-leads). 0 turns that off."
    ),
    "api.advertise": (
        "The name or address of this host in [the URLs that users are"
        " given](../admin/network.md). Set it if laptops and hosts use different networks."
    ),
    "peer.listen": (
        "The address and port on which other hosts connect, with mutual TLS. hostd opens the port"
        " when the first join token is created."
    ),
    "peer.advertise": (
        "The name or address, with an optional port, at which other hosts reach this one. If"
        " empty, hostd uses its own address on the route to them."
    ),
    "peer.replicas": (
        "How many [copies](../admin/plan-storage.md#how-much-fits-and-what-may-fail) of all"
        " content the lab keeps."
    ),
    "peer.capacity_bytes": (
        "This host's weight when content is divided among the hosts. With -1, hostd measures its"
        " disks. With 0, the host owns nothing and only caches."
    ),
    "peer.bucket": (
        "An S3 bucket, as `s3://name/prefix`, or the absolute path of a directory on a NAS, that"
        " gets a copy of all images, uploads and results. hostd reads from it when no host has a"
        " blob."
    ),
    "peer.bucket_endpoint": (
        "The address of the S3 service for `peer.bucket`, if it is not Amazon's, such as MinIO."
    ),
    "peer.bucket_counts": (
        "If `true`, the bucket counts as one of the `peer.replicas` copies, and hostd"
        " acknowledges content only once the bucket has it."
    ),
    "peer.bucket_owns": (
        "If `true`, the bucket's copy is the only one that is needed, and [hosts are"
        " caches](../admin/plan-storage.md#keep-everything-in-a-bucket-or-on-a-nas)."
    ),
    "store.engine": (
        "What puts the changes of the cluster's state in order: `embedded` (the hosts themselves)"
        " or `etcd`. Use the same value on all hosts."
    ),
    "store.directory": (
        "A directory on [a disk of its own for the"
        " state](host-failures.md#keep-work-from-starving-its-host). If it is empty, the state is"
        " in `data_dir`."
    ),
    "store.endpoints": (
        "The client URLs of one etcd cluster, separated by commas. They must use `https://`,"
        " unless they are on the loopback interface."
    ),
    "store.ca_bundle": (
        "A file with the CAs that etcd's certificate is verified against. If empty, the system's"
        " CAs are used."
    ),
    "store.certificate": (
        "A PEM file with this host's client certificate for etcd. If empty, no client certificate"
        " is sent."
    ),
    "store.key": (
        "A PEM file with the key of `store.certificate`. If empty, the key is in the same file as"
        " the certificate."
    ),
    "store.user": (
        "The user name to log in to etcd with, if etcd has authentication turned on. If empty,"
        " hostd does not log in."
    ),
    "store.password_file": "A file that contains the password of `store.user`.",
    "store.prefix": (
        "The prefix of the keys of a new log in etcd. Changing it does not move the log of an"
        " existing cluster."
    ),
    "store.compacts": "If `true`, the leader [compacts etcd's history](etcd.md#sharing-an-etcd).",
    "fs.mode": "How images are mounted for containers: `auto`, `erofs`, `tmpfs` or `fuse`.",
    "fs.fuse_bypass": (
        "In the mode `fuse`, lets the kernel read an image directly from hostd's store once all"
        " of the image's content is on the host."
    ),
    "fs.fetch_timeout_s": (
        "How many seconds a fetch goes on while nothing arrives, before its holder counts as"
        " [away](storage.md#when-data-is-away)."
    ),
    "fs.cas_bytes_max": (
        "The disk space for blobs on this host. Above it, the host takes no more copies, and"
        " deletes those of which other hosts have enough. 0 means no limit."
    ),
    "fs.directories": (
        "More directories for the store, one on each further disk, separated by commas. See [Give"
        " a host several disks](../admin/plan-storage.md#give-a-host-several-disks)."
    ),
    "fs.source_dir": (
        "A directory with another host's blobs (laid out as `ab/cdef…`), in which hostd looks for"
        " blobs that it lacks."
    ),
    "runtime.oci": (
        "The OCI runtime that starts containers: `crun`, `runc` or a path. With `auto`, hostd"
        " uses crun 1.0 or newer if a test container runs with it, and runc otherwise."
    ),
    "runtime.subnet": (
        "The IP addresses of containers. Choose a /16 or smaller network that your site does not"
        " use."
    ),
    "runtime.memory_default_mib": (
        "The memory limit of functions that do not set one. A function that requests more than"
        " this gets its request as the limit. 0 means no limit."
    ),
    "runtime.pids_max": (
        "How many processes and threads one container may have. With 0, the limit [depends on the"
        " host's cores](container-resources.md#cores-and-threads)."
    ),
    "runtime.disk_reserve_mib": (
        "How much of the data directory's disk is [kept free for the cluster's"
        " state](security.md#when-a-host-runs-short). 0 means 5 % of the disk, and at most 1 GiB."
    ),
    "runtime.gpu_ignored_programs": (
        "Names of programs, separated by commas, that may use a GPU outside hostd without"
        " counting as [use by hand](gpu-rules.md#use-by-hand)."
    ),
    "runtime.gpu_pause_s": (
        "How long a GPU that was used by hand is kept for that person's next program."
    ),
    "runtime.desktop_cpu": (
        "The number of this host's cores that the scheduler does not give out. Work can still use"
        " them while they are idle."
    ),
    "runtime.desktop_memory_mib": (
        "The memory that is kept for this host's desktop, besides the tenth for the system. It is"
        " not given out, and the containers together cannot take it."
    ),
    "runtime.log_bytes_max": (
        "The size limit of one container's log. Of the output beyond the limit, hostd keeps the"
        " last lines and counts the others."
    ),
    "runtime.stop_grace_s": (
        "The grace period between SIGTERM and SIGKILL when [a container is"
        " stopped](containers.md#the-end). A job has its own `--grace`."
    ),
    "runtime.outlive_s": (
        "How many seconds the container of a function, job, sandbox or shell [keeps running while"
        " its daemon is down](restarts.md), before it ends by itself. With 0, it ends with the"
        " daemon. Raise it whenever you raise `runtime.patience_max_s`."
    ),
    "runtime.patience_min_s": (
        "The shortest time that the leader [waits for this host when it is"
        " unreachable](../admin/when-hosts-fail.md#a-host-is-gone-for-a-while), before it restarts"
        " a job or long call elsewhere."
    ),
    "runtime.patience_max_s": (
        "The longest time that the leader waits for this host when it is unreachable. It must not"
        " be less than `runtime.patience_min_s`."
    ),
    "runtime.host_directories": (
        "The directories of this host that work may mount, separated by commas, such as"
        " `/home,/nfs/data:ro`."
    ),
    "runtime.templates": (
        "If `false`, this host starts no [templates](security.md#templates), and work that asks"
        " for one starts the ordinary way."
    ),
    "runtime.template_idle_s": (
        "How many seconds a template is kept after its last container has ended. It is ended"
        " sooner when the host is short of memory."
    ),
    "runtime.host_network": (
        "If `true`, jobs may use [this host's"
        " network](gang-rules.md#the-hosts-network-and-infiniband)."
    ),
    "runtime.rdma_devices": (
        "Set it to `/dev/infiniband` to let jobs with `--rdma` run on this host. They also need"
        " `runtime.host_network`. If it is empty, only jobs of `sbatch` get RDMA devices: those"
        " that every logged-in user may open."
    ),
    "runtime.open_addresses": (
        "[The lab's own servers](../admin/network.md#let-containers-reach-the-labs-servers) that"
        " containers may reach, separated by commas. Each entry is a name, an address or a"
        " network, with an optional port or range of ports. A sandbox reaches only those that its"
        " allowlists name."
    ),
    "runtime.inherit_proxy": (
        "If `true`, functions, jobs, shells and sandboxes get [the daemon's proxy"
        " variables](networking.md#proxies)."
    ),
    "runtime.inherit_site": (
        "If `true`, all work gets [the CAs and package indexes of build"
        " steps](networking.md#package-mirrors-and-the-sites-ca), without their passwords."
    ),
    "runtime.ca_bundle": (
        "A file with all the CAs that work should trust, for a site that inspects TLS traffic. If"
        " empty, `runtime.inherit_site` decides."
    ),
    "runtime.host_is_router": (
        "Set it to `true` on a host that is meant to [forward traffic between its"
        " networks](networking.md#forwarding), such as a VPN gateway."
    ),
    "build.inherit_site": (
        "If `true`, build steps use the host's pip, apt, proxy and CA settings. These settings"
        " are never stored in the image."
    ),
    "build.env": (
        "Additional environment variables for build steps, which are never stored in the image."
        " To set it from the environment, write `HOSTD_BUILD_ENV='{ NAME = \"value\" }'`."
    ),
    "build.ca_bundle": (
        "A file with the CAs that build steps trust. If empty, hostd uses the host's."
    ),
    "build.mirror": (
        "A Debian mirror, or `deb` lines, for apt in build steps and for building the base image"
        " when it does not come from the bundle. If empty, hostd uses the host's mirror, or else"
        " Debian's own archive."
    ),
    "build.registry": (
        "The registry to use instead of Docker Hub for images that name no registry, as in `FROM"
        " python:3.12`. Write `host:port`, `host/path`, or `http://host:port` for a registry"
        " without TLS."
    ),
    "build.registries": (
        "A table that maps the names of registries to their real addresses, for pulls and pushes."
    ),
    "build.parallel": (
        "How many builds may run commands or pull images at the same time. A build that only"
        " copies files or changes image settings does not wait for them."
    ),
    "cache.models": (
        "If `true`, containers download from the Hugging Face hub through [the lab's"
        " cache](model-cache.md)."
    ),
    "cache.hub_url": (
        "The address of your site's own mirror of the hub. If empty, hostd uses the daemon's"
        " `HF_ENDPOINT`, or else the hub itself."
    ),
    "cache.models_bytes_max": (
        "The disk space for cached models on this host. 0 means a third of the disk."
    ),
    "cache.keep_free_bytes": (
        "hostd deletes cached models, then the files of resumable jobs' earlier attempts, and"
        " then the volume versions that it keeps for replays, while less than this much of the"
        " disk is free. 0 means a tenth of the disk, and at most 50 GiB."
    ),
    "cache.compiled": (
        "If `true`, each user's [Triton and Inductor caches](model-cache.md#compiled-kernels) are"
        " kept from one container to the next."
    ),
    "cache.compiled_bytes_max": (
        "The disk space for the compiled kernels of one user or one function on this host. 0"
        " means a twentieth of the disk, and at most 10 GiB."
    ),
    "limits.containers_max": "How many containers may run on this host at one time.",
    "limits.sandboxes_max": "How many sandboxes may run on this host at one time.",
    "limits.build_steps_max": (
        "How many build steps may run on this host at one time. With 0, the host builds nothing."
    ),
    "limits.shells_max": (
        "How many shells, workspaces and `gpu run` commands of workspaces may run on this host at"
        " one time."
    ),
    "limits.preempt_after_s": (
        "How long a job must have run before it [may be preempted](queue.md#preemption)."
    ),
    "limits.spare_after_s": (
        "How long a job that is not resumable must have run before it [is spared from"
        " preemption](queue.md#jobs-that-would-start-over). With 0, no job is spared."
    ),
    "limits.data_wait_s": (
        "The longest time that a job with GPUs waits [for its"
        " volumes](queue.md#where-the-data-is) to be copied to its host. 0 also turns off"
        " prefetching."
    ),
    "limits.read_wait_s": (
        "How long a container's read waits for [data that is away](storage.md#when-data-is-away),"
        " and a job's read for [room on a full disk](security.md#when-a-host-runs-short)."
    ),
    "limits.gpu_idle_s": (
        "When an allocated GPU has been [unused](gpu-rules.md#unused-gpus) for this long, hostd"
        " shows it as unused and notifies the owner of the work."
    ),
    "limits.gpu_reclaim_s": (
        "When an allocated GPU has been unused for this long, and for at least"
        " `limits.gpu_idle_s`, hostd gives it to work that is waiting for it. 0 means never."
    ),
    "limits.job_stall_s": (
        "When a job has used neither CPU nor GPU for this long, hostd shows it as"
        " [stalled](jobs.md#stalled-jobs). A run that stops stepping is reported after this long"
        " at the earliest."
    ),
    "limits.job_hours_max": (
        "The longest `--time` that a job or shell may ask for, in hours. A value below 24 also"
        " becomes the default time limit of `hostctl submit`. 0 means no maximum."
    ),
    "limits.jobs_per_user_max": (
        "How many queued or running jobs one user may have. An array counts as one job. Further"
        " jobs are refused."
    ),
    "limits.job_days": (
        "How many days after its end a job is deleted, with its files and its log, unless it is"
        " kept. 0 means never."
    ),
    "limits.results_days": (
        "How many days after a call's end its results and artifacts are deleted. The record of a"
        " spawned call stays for at least 30 days. 0 means never."
    ),
    "limits.image_days": (
        "How many days after their last use [cached build steps and unnamed images](retention.md)"
        " are deleted. An ended job that is not kept holds its image and the volume versions that"
        " it has read for as long. 0 means never."
    ),
    "web.listen": (
        "The address and port of web endpoints. Tunnels listen on the same address. If empty, the"
        " host serves no web endpoints."
    ),
    "web.domain": (
        "A domain under which endpoints and [workspaces](workspace-rules.md#from-the-web-ui) are"
        " also reachable, as `<label>.<domain>`. If empty, endpoints are addressed by path only."
    ),
    "web.redirect_after_s": (
        "If an endpoint has not begun its response after this many seconds, the client gets a 303"
        " redirect to an address from which it can fetch the response. 0 means never."
    ),
    "web.custom_domains": (
        "The [domains that apps may claim](networking.md#custom-domains) with `custom_domains=`,"
        " separated by commas. Each domain includes all names below it."
    ),
    "web.acme_directory": (
        "The directory URL of the ACME CA that signs certificates for custom domains. By setting"
        " it you accept that CA's terms. If empty, the cluster's own CA signs them."
    ),
    "web.acme_listen": (
        "The address and port on which hostd answers the ACME CA's HTTP-01 challenges, and"
        " redirects all other requests to TLS. The port is open only if `web.acme_directory` is"
        " set."
    ),
    "web.acme_ca_bundle": (
        "A file with the CAs that the ACME server is verified against, if your site runs its own."
        " If empty, the public CAs are used."
    ),
    "mail.server": (
        "Your site's SMTP server, as `host:port`, for notifications about jobs. If empty, no mail"
        " is sent."
    ),
    "mail.sender": "The sender address of the mail. It is required if `mail.server` is set.",
    "mail.security": (
        "How the connection is encrypted: `starttls` (usually port 587), `tls` (port 465) or"
        " `none`. Unless it is `none`, hostd verifies the server's certificate and sends nothing"
        " without TLS."
    ),
    "mail.user": (
        "The user name to log in to the SMTP server with. Logging in requires TLS. If empty,"
        " hostd does not log in."
    ),
    "mail.password_file": (
        "A file that contains the password of `mail.user`. hostd reads it again for each message."
    ),
    "mail.ca_bundle": (
        "A file with the CAs that the SMTP server is verified against. If empty, the system's CAs"
        " are used."
    ),
    "mail.password": (
        "The password of `mail.user`. Only the lab's settings take it, because others may read a"
        " host's file and flags."
    ),
    "slurm.partitions": (
        "Your site's partitions for Slurm's commands, [described with the keywords of"
        " slurm.conf](../admin/set-up-slurm.md#offer-slurms-commands). An example is `{ short ="
        ' "Nodes=ALL MaxTime=4:00:00" }`.'
    ),
    "slurm.qos": (
        "Your site's QOS names, each with a priority class and a time limit. An example is `{ low"
        ' = "Class=scavenger MaxWall=2-0" }`.'
    ),
    "cloud.bundle_dir": (
        "A directory with archives from `make bundle`, of this version of hostd, to install on"
        " [cloud instances](cloud-pools.md#how-hostd-gets-there). Use the same value on all"
        " members."
    ),
    "cloud.metadata_url": (
        "The address at which instances reach the cloud's metadata service. Only spot instances"
        " query it, to get their termination notice."
    ),
}


def plain_description(key: str) -> str:
    """Return a setting's description without the marks of Markdown."""
    return re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", DESCRIPTIONS[key]).replace("`", "")
