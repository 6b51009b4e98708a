"""The wiring of ``control/``: each of its classes gets the parts that it uses."""

from __future__ import annotations

from hostd.assembly.content import Content
from hostd.assembly.host import Host
from hostd.assembly.scheduling import Scheduling
from hostd.assembly.state import State
from hostd.assembly.work import Work
from hostd.cloud.controller.cloud_controller import Leading
from hostd.control.access.users import Users
from hostd.control.apps.apps import Apps
from hostd.control.apps.artifacts import Artifacts
from hostd.control.apps.calls import Calls
from hostd.control.apps.custom_domains import CustomDomains
from hostd.control.apps.deployments import Deployments
from hostd.control.apps.json_calls import JSONCalls
from hostd.control.apps.pinned import EarlierVersions
from hostd.control.apps.problems import AppProblems
from hostd.control.apps.registration import Registration
from hostd.control.apps.results import Results
from hostd.control.apps.schedules import ScheduledFunctions
from hostd.control.calls_as_jobs import CallsAsJobs
from hostd.control.cloud.cloud import CloudPools
from hostd.control.cloud.cloud_access import CloudCredentials
from hostd.control.cloud.cloud_setup import PoolEditor
from hostd.control.cloud.cloud_trials import PoolTrials
from hostd.control.gpus.gpu_names import GPUNames
from hostd.control.gpus.gpus import GPUViews
from hostd.control.hosts.host_directories import HostDirectories
from hostd.control.hosts.hosts import Hosts
from hostd.control.hosts.membership import Membership
from hostd.control.hosts.upgrades import ClusterUpgrades
from hostd.control.images.build_history import BuildHistory
from hostd.control.images.image_expiry import ImageExpiry
from hostd.control.images.images import ImageCatalog
from hostd.control.notify.callbacks import Callbacks
from hostd.control.notify.notifier import Notifier
from hostd.control.notify.webhook import Webhooks
from hostd.control.objects.dicts import Dicts
from hostd.control.objects.objects import Objects
from hostd.control.objects.queues import Queues
from hostd.control.objects.secrets import Secrets
from hostd.control.objects.values import Uploads
from hostd.control.objects.volume_users import VolumeUsers
from hostd.control.objects.volumes import Volumes
from hostd.control.storage.backups import Backups
from hostd.control.storage.content_check import ContentCheck
from hostd.control.storage.disk_usage import DiskReport
from hostd.control.usage.curves import UsageCurves
from hostd.control.usage.metrics import Metrics
from hostd.control.usage.shares import Shares
from hostd.control.work.job_files import JobFiles
from hostd.control.work.job_layer import JobLayers
from hostd.control.work.job_views import JobViews
from hostd.control.work.jobs import Jobs
from hostd.control.work.jobs_as_calls import JobsAsCalls
from hostd.control.work.single_views import SingleViews
from hostd.control.work.slurm_hosts import SlurmHosts
from hostd.control.work.slurm_jobs import SlurmJobs
from hostd.control.work.slurm_views import SlurmViews
from hostd.fs import StoreKeeper
from hostd.peer import Upgrades


class Control:
    """The classes of ``control/``, which carry out what clients ask of the cluster."""

    def __init__(
        self,
        state: State,
        content: Content,
        host: Host,
        scheduling: Scheduling,
        work: Work,
        keeper: StoreKeeper,
        metrics: Metrics,
        host_upgrades: Upgrades,
    ) -> None:
        self._keeper, self._metrics, self._host_upgrades = keeper, metrics, host_upgrades
        self.leading = Leading()
        self._wire_objects(state, content, host, scheduling, work)
        self._wire_hosts(state, content, host, scheduling, work)
        self._wire_images(state, content, work)
        self._wire_jobs(state, content, host, scheduling, work)
        self._wire_apps(state, content, host, work)
        self._wire_cloud(state, scheduling)
        self._wire_storage(state, content, work)

    def areas(self) -> list[object]:
        """Return the objects that were wired here, so that the API can give them to handlers."""
        return [each for name, each in vars(self).items() if not name.startswith("_")]

    def _wire_objects(
        self, state: State, content: Content, host: Host, scheduling: Scheduling, work: Work
    ) -> None:
        """Wire dicts, queues, secrets and volumes."""
        self.uploads = Uploads(
            state.store, state.clock, state.cluster, content.cas, content.fs, content.copies
        )
        self.volume_users = VolumeUsers(
            state.store, state.cluster, host.attachments, scheduling.allocator, work.scheduler
        )
        self.objects = Objects(state.store, state.clock, self.volume_users)
        self.dicts = Dicts(state.store, state.clock, self.uploads)
        self.queues = Queues(state.store, state.clock, self.uploads)
        self.secret_store = Secrets(state.store, state.clock, state.sealer)
        self.volumes = Volumes(state.store, state.clock, content.images, host.volumes, self.uploads)

    def _wire_hosts(
        self, state: State, content: Content, host: Host, scheduling: Scheduling, work: Work
    ) -> None:
        """Wire the hosts, their users, and who gets how much of them."""
        self.host_directories = HostDirectories(
            state.config, state.store, state.host_id, state.cluster
        )
        self.hosts = Hosts(
            state.store,
            state.clock,
            state.host_id,
            state.cluster,
            work.attempts,
            work.jobs,
            work.single_attempts,
            self._metrics,
        )
        self.membership = Membership(
            state.config,
            state.store,
            state.clock,
            state.host_id,
            state.cluster,
            state.lifecycle,
            content.copies,
            work.launcher,
            work.agent,
        )
        self.upgrades = ClusterUpgrades(
            state.store, state.host_id, state.cluster, content.copies, self._host_upgrades
        )
        self.users = Users(state.store, state.clock, self.host_directories)
        self.webhooks = Webhooks(state.config, state.clock, state.cluster)
        self.notifier = Notifier(
            state.config, state.store, state.clock, state.history, self.webhooks
        )
        self.gpu_names = GPUNames(state.store, state.clock, scheduling.allocator, self._metrics)
        self.gpu_views = GPUViews(
            state.config,
            state.store,
            state.clock,
            scheduling.allocator,
            scheduling.monitor,
            work.scheduler,
            self._metrics,
        )
        self.shares = Shares(state.store, state.clock, scheduling.allocator, self.gpu_names)
        self.usage_curves = UsageCurves(
            state.store, state.clock, state.host_id, state.cluster, host.meter
        )

    def _wire_images(self, state: State, content: Content, work: Work) -> None:
        """Wire builds and images."""
        self.build_history = BuildHistory(state.clock, state.cluster, state.history, work.builder)
        self.image_expiry = ImageExpiry(
            state.config,
            state.store,
            state.clock,
            state.host_id,
            state.cluster,
            content.fs,
            self._keeper,
            work.scheduler,
            work.builder,
        )
        self.image_catalog = ImageCatalog(
            state.store, state.clock, content.images, content.fs, work.scheduler, self.image_expiry
        )
        self.registration = Registration(
            state.store,
            state.lab,
            content.cas,
            content.images,
            content.fs,
            work.builder,
            self.uploads,
        )

    def _wire_jobs(
        self, state: State, content: Content, host: Host, scheduling: Scheduling, work: Work
    ) -> None:
        """Wire batch jobs and Slurm's commands."""
        self.job_layers = JobLayers(content.cas, content.images, content.fs, self.registration)
        self.job_views = JobViews(
            state.config,
            state.store,
            state.clock,
            scheduling.allocator,
            scheduling.monitor,
            work.jobs,
        )
        self.job_files = JobFiles(state.store, content.images, content.fs)
        self.jobs = Jobs(
            state.config,
            state.store,
            state.clock,
            content.images,
            content.copies,
            scheduling.allocator,
            work.durable,
            work.jobs,
            self.registration,
            self.job_layers,
            self.job_views,
        )
        self.jobs_as_calls = JobsAsCalls(
            state.store, state.clock, host.runtime, work.scheduler, work.jobs, self.job_views
        )
        self.single_views = SingleViews(
            state.store, state.clock, scheduling.allocator, work.single_attempts
        )
        self.slurm_hosts = SlurmHosts(
            state.config,
            state.store,
            state.host_id,
            state.cluster,
            scheduling.allocator,
            work.agent,
        )
        self.slurm_jobs = SlurmJobs(
            state.config,
            state.store,
            state.cluster,
            scheduling.allocator,
            work.jobs,
            self.jobs,
            self.slurm_hosts,
        )
        self.slurm_views = SlurmViews(
            state.store, state.cluster, work.jobs, self.job_views, self.jobs
        )

    def _wire_apps(self, state: State, content: Content, host: Host, work: Work) -> None:
        """Wire apps and their calls."""
        self.apps = Apps(
            state.store,
            state.clock,
            state.cluster,
            state.history,
            host.attachments,
            work.scheduler,
            self.registration,
            self.jobs_as_calls,
        )
        self.artifacts = Artifacts(
            state.store, state.clock, content.cas, work.scheduler, self.uploads
        )
        self.scheduled = ScheduledFunctions(
            state.store, state.clock, work.scheduler, work.schedules
        )
        self.app_problems = AppProblems(
            state.store, state.clock, state.history, work.scheduler, self.scheduled
        )
        self.calls = Calls(
            state.store,
            state.cluster,
            work.scheduler,
            work.durable,
            work.attempts,
            self.build_history,
            self.jobs,
            self.jobs_as_calls,
            self.apps,
            self.app_problems,
            self.single_views,
        )
        self.custom_domains = CustomDomains(
            state.config, state.cluster, work.scheduler, state.certificates
        )
        self.deployments = Deployments(
            state.store,
            state.clock,
            host.attachments,
            work.scheduler,
            work.schedules,
            self.uploads,
            self.registration,
            self.apps,
            self.custom_domains,
        )
        self.earlier_versions = EarlierVersions(
            state.store, state.clock, work.scheduler, self.deployments
        )
        self.json_calls = JSONCalls(state.store, host.attachments, work.scheduler, work.durable)
        self.results = Results(
            state.store, state.clock, work.scheduler, work.durable, self.jobs_as_calls
        )
        self.callbacks = Callbacks(
            state.store, state.clock, host.attachments, self.webhooks, self.json_calls
        )
        self.calls_as_jobs = CallsAsJobs(
            state.config, state.store, state.clock, work.scheduler, work.durable, work.jobs
        )

    def _wire_cloud(self, state: State, scheduling: Scheduling) -> None:
        """Wire the cloud pools."""
        self.cloud_credentials = CloudCredentials(
            state.config, state.store, state.clock, state.host_id, state.cluster
        )
        self.cloud_pools = CloudPools(
            state.store,
            state.clock,
            state.lifecycle,
            scheduling.allocator,
            self.leading,
            self.cloud_credentials,
        )
        self.pool_editor = PoolEditor(
            state.store,
            state.clock,
            state.cluster,
            self.leading,
            self.shares,
            self.cloud_credentials,
            self.cloud_pools,
        )
        self.pool_trials = PoolTrials(
            state.store,
            state.clock,
            self.leading,
            self.cloud_credentials,
            self.cloud_pools,
            self.pool_editor,
        )

    def _wire_storage(self, state: State, content: Content, work: Work) -> None:
        """Wire the checks and backups of what is stored."""
        self.content_check = ContentCheck(
            state.config,
            state.store,
            state.host_id,
            state.cluster,
            state.sealer,
            content.cas,
            content.images,
            content.fetcher,
        )
        self.backups = Backups(
            state.config,
            state.store,
            state.clock,
            state.host_id,
            state.cluster,
            state.sealer,
            state.history,
            content.images,
            content.fetcher,
            self.content_check,
        )
        self.disk_report = DiskReport(
            state.config, state.store, state.host_id, state.cluster, content.images, work.agent
        )
