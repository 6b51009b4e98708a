"""The wiring of ``control/``: each of its classes gets the parts that it uses."""

from __future__ import annotations

from functools import partial

from hostd.assembly.content import Content
from hostd.assembly.host import Host
from hostd.assembly.scheduling import Scheduling
from hostd.assembly.state import State
from hostd.assembly.work import Work
from hostd.assembly.work_kinds import make_kind
from hostd.cloud.controller.cloud_access import CloudCredentials
from hostd.cloud.controller.cloud_controller import Leading
from hostd.cloud.controller.cloud_pools import CloudPools
from hostd.cloud.controller.cloud_setup import PoolEditor
from hostd.cloud.controller.cloud_trials import PoolTrials
from hostd.cloud.rented.machines import RentedMachines
from hostd.control.access.guest_requests import GuestRequests
from hostd.control.access.job_rights import JobRights
from hostd.control.access.sharing import Sharing
from hostd.control.access.users import Users
from hostd.control.apps.apps import Apps
from hostd.control.apps.artifacts import Artifacts
from hostd.control.apps.call_records import CallRecords
from hostd.control.apps.call_retries import CallRetries
from hostd.control.apps.calls import Calls
from hostd.control.apps.custom_domains import CustomDomains
from hostd.control.apps.deployments import Deployments
from hostd.control.apps.json_calls import JSONCalls
from hostd.control.apps.pinned import EarlierVersions
from hostd.control.apps.problem_alerts import ProblemAlerts
from hostd.control.apps.problems import AppProblems
from hostd.control.apps.registration import Registration
from hostd.control.apps.results import Results
from hostd.control.apps.schedules import ScheduledFunctions
from hostd.control.apps.served_models import ServedModels
from hostd.control.gpus.cuda_reader import CUDAReader
from hostd.control.gpus.gpu_names import GPUNames
from hostd.control.gpus.gpus import GPUViews
from hostd.control.hosts.host_directories import HostDirectories
from hostd.control.hosts.hosts import Hosts
from hostd.control.hosts.membership import Membership
from hostd.control.hosts.upgrades import ClusterUpgrades
from hostd.control.images.build_history import BuildHistory
from hostd.control.images.build_targets import BuildTargets
from hostd.control.images.image_expiry import ImageExpiry
from hostd.control.images.images import ImageCatalog
from hostd.control.jobs.build_logs import BuildLogs
from hostd.control.jobs.file_purges import FilePurges
from hostd.control.jobs.job_containers import JobContainers
from hostd.control.jobs.job_curves import JobCurves
from hostd.control.jobs.job_diagnosis import JobDiagnosis
from hostd.control.jobs.job_diff import JobDiffs
from hostd.control.jobs.job_explanations import JobExplanations
from hostd.control.jobs.job_files import JobFiles
from hostd.control.jobs.job_images import JobImages
from hostd.control.jobs.job_layer import JobLayers
from hostd.control.jobs.job_origins import JobOrigins
from hostd.control.jobs.job_provenance import Provenance
from hostd.control.jobs.job_recipes import JobRecipes
from hostd.control.jobs.job_updates import JobUpdates
from hostd.control.jobs.job_views import JobViews
from hostd.control.jobs.job_workspaces import JobWorkspaces
from hostd.control.jobs.jobs import Jobs
from hostd.control.jobs.purge_previews import PurgePreviews
from hostd.control.notify.callbacks import Callbacks
from hostd.control.notify.notifier import Notifier
from hostd.control.notify.webhook import Webhooks
from hostd.control.objects.dicts import Dicts
from hostd.control.objects.live_places import LivePlaces
from hostd.control.objects.live_volumes import LiveVolumeControl
from hostd.control.objects.objects import Objects
from hostd.control.objects.queues import Queues
from hostd.control.objects.secrets import Secrets
from hostd.control.objects.unfinished_uploads import UnfinishedUploads
from hostd.control.objects.upload_hosts import UploadHosts
from hostd.control.objects.values import Uploads
from hostd.control.objects.volume_reads import VolumeReads
from hostd.control.objects.volume_users import VolumeUsers
from hostd.control.objects.volumes import Volumes
from hostd.control.pipelines.inputs import JobInputs
from hostd.control.pipelines.scheduled_jobs import ScheduledJobs
from hostd.control.pipelines.sharing import SharedJobs
from hostd.control.results.comparison import Comparisons
from hostd.control.results.job_scores import ListedScores
from hostd.control.results.rereading import Rereader
from hostd.control.results.settings_files import SettingsFiles
from hostd.control.settings.lab_settings import LabSettings
from hostd.control.settings.retention import Retention
from hostd.control.storage.accounts.accounts import StorageAccounts
from hostd.control.storage.accounts.attribution import Attribution
from hostd.control.storage.accounts.upload_admission import UploadAdmission
from hostd.control.storage.accounts.upload_quotas import UploadQuotas
from hostd.control.storage.attempt_release import AttemptRelease
from hostd.control.storage.backups import Backups
from hostd.control.storage.content_check import ContentCheck
from hostd.control.storage.copy_reports import CopyReports
from hostd.control.storage.disk_usage import DiskReport
from hostd.control.storage.external.garbage import BucketGarbage
from hostd.control.storage.history_limit import HistoryLimit
from hostd.control.storage.leases import Leases
from hostd.control.storage.upload_expiry import UploadExpiry
from hostd.control.usage.curves import UsageCurves
from hostd.control.usage.metrics import Metrics
from hostd.control.usage.model_usage import ModelUsage
from hostd.control.usage.shares import Shares
from hostd.control.work.attempt_logs import AttemptLogs
from hostd.control.work.containers import Containers
from hostd.control.work.guards import WorkGuards
from hostd.control.work.home_copies import HomeCopies
from hostd.control.work.homes.files import WorkspaceFiles
from hostd.control.work.homes.images import WorkspaceImages
from hostd.control.work.homes.jobs import WorkspaceJobs
from hostd.control.work.index import WorkIndex
from hostd.control.work.kinds.single_attempt import Runs
from hostd.control.work.logs import LogReader
from hostd.control.work.run_logs import RunLogs
from hostd.control.work.sandbox_makers import SandboxMakers
from hostd.control.work.sandbox_start import SandboxStarter
from hostd.control.work.sandboxes import SandboxControl
from hostd.control.work.shared_directory import SharedDirectories
from hostd.control.work.shells import ShellControl
from hostd.control.work.slurm_hosts import SlurmHosts
from hostd.control.work.slurm_jobs import SlurmJobs
from hostd.control.work.slurm_views import SlurmViews
from hostd.control.work.workspaces import WorkspaceControl
from hostd.fs import StoreKeeper
from hostd.functions.schedules import Schedules
from hostd.model.work import WORK_KINDS
from hostd.peer import Upgrades
from hostd.peer.storage.lab_view import LabView
from hostd.store.work.origins import OriginIndex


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
        storage = content.storage
        self.copy_reports = CopyReports(
            state.config,
            state.store,
            state.clock,
            storage.holders,
            storage.inventory,
            storage.counter,
            storage.repair,
        )
        self.leading = Leading()
        self.work_index = WorkIndex()
        self.work_guards = WorkGuards(state.store, self.work_index)
        allocator = scheduling.allocator
        self.runs = Runs(state.store, state.clock, allocator, work.single_attempts, work.placer)
        self.sandbox_makers = SandboxMakers(state.store, allocator, self.runs)
        self._wire_objects(state, content, host, scheduling, work)
        self._wire_hosts(state, content, host, scheduling, work)
        self._wire_images(state, content, work)
        self._wire_settings(state)
        self._wire_jobs(state, content, host, scheduling, work)
        self._wire_containers(state, content, host, scheduling, work)
        self._wire_job_changes(state, content, host, work)
        self._wire_apps(state, content, host, work)
        self.served_models = ServedModels(work.dispatcher, self.deployments)
        self.model_usage = ModelUsage(state.store, state.clock)
        self._wire_cloud(state, scheduling)
        self._wire_storage(state, content, work)
        self._wire_accounts(state, content, host, scheduling, work)
        for name in WORK_KINDS:
            self.work_index.kinds[name] = make_kind(name, state, scheduling, work, self)

    def areas(self) -> list[object]:
        """Return the objects that were wired here, so that the API can give them to handlers."""
        return [each for name, each in vars(self).items() if not name.startswith("_")]

    def _wire_objects(
        self, state: State, content: Content, host: Host, scheduling: Scheduling, work: Work
    ) -> None:
        """Wire dicts, queues, secrets and volumes."""
        store, clock, cluster = state.store, state.clock, state.cluster
        unfinished = UnfinishedUploads(content.cas, content.storage.streams)
        uploaded = content.storage.uploaded
        self.uploads = Uploads(
            store, clock, cluster, content.cas, content.fs, content.copies, unfinished, uploaded
        )
        self.upload_hosts = UploadHosts(
            state.config, state.host_id, cluster, content.cas, unfinished
        )
        self.volume_users = VolumeUsers(
            self.work_index, cluster, host.attachments, scheduling.allocator, work.dispatcher
        )
        self.live_places = LivePlaces(store, scheduling.allocator, scheduling.monitor)
        self.live_requests = host.live_requests
        self.live_volumes = LiveVolumeControl(
            store, clock, self.live_places, host.live_requests, self.volume_users
        )
        self.objects = Objects(
            store, clock, self.volume_users, self.work_guards, self.live_places, self.live_requests
        )
        self.dicts = Dicts(store, clock, self.uploads)
        self.queues = Queues(store, clock, self.uploads)
        self.secret_store = Secrets(store, clock, state.sealer)
        self.leases = Leases(store, clock)
        self.history_limit = HistoryLimit(store, clock, content.images, host.volumes.tree)
        self.volumes = Volumes(
            store,
            clock,
            content.images,
            host.volumes,
            self.uploads,
            self.history_limit,
            host.commit_waits,
        )
        self.volume_reads = VolumeReads(store, host.volumes, self.volumes, host.commit_waits)

    def _wire_hosts(
        self, state: State, content: Content, host: Host, scheduling: Scheduling, work: Work
    ) -> None:
        """Wire the hosts, their users, and who gets how much of them."""
        config, store, clock, cluster = state.config, state.store, state.clock, state.cluster
        self.host_directories = HostDirectories(config, store, state.host_id, cluster)
        self.rented = RentedMachines(state.config, store, clock, cluster, state.sealer)
        self.hosts = Hosts(
            store,
            clock,
            state.host_id,
            cluster,
            work.attempts,
            work.jobs,
            work.single_attempts,
            self._metrics,
            self.work_guards,
            self.copy_reports,
            self.rented,
        )
        self.membership = Membership(
            config,
            store,
            clock,
            state.host_id,
            cluster,
            state.lifecycle,
            content.copies,
            self.work_guards,
            work.launcher,
            work.agent,
        )
        self.upgrades = ClusterUpgrades(
            store, state.host_id, cluster, content.copies, self._host_upgrades, clock
        )
        self.users = Users(store, clock, self.host_directories, self.work_guards)
        self.webhooks = Webhooks(config, clock, cluster)
        self.notifier = Notifier(config, store, clock, state.history, self.webhooks)
        self.gpu_names = GPUNames(store, clock, scheduling.allocator, self._metrics)
        self.gpu_views = GPUViews(
            config,
            store,
            clock,
            scheduling.allocator,
            scheduling.monitor,
            work.dispatcher,
            self._metrics,
        )
        self.shares = Shares(store, clock, scheduling.allocator, self.gpu_names)

        self.usage_curves = UsageCurves(store, clock, state.host_id, cluster, host.meter)
        self.job_diagnosis = JobDiagnosis(state.host_id, cluster, host.loads)

    def _wire_images(self, state: State, content: Content, work: Work) -> None:
        """Wire builds and images."""
        store, clock, cluster = state.store, state.clock, state.cluster
        self.build_history = BuildHistory(clock, state.history, work.builder)
        self.image_expiry = ImageExpiry(
            partial(state.settings.retention_days, "limits.image_days"),
            store,
            clock,
            state.host_id,
            cluster,
            content.fs,
            self._keeper,
            work.dispatcher,
            work.builder,
        )
        self.image_catalog = ImageCatalog(
            store, clock, content.images, content.fs, self.work_guards, self.image_expiry
        )
        self.registration = Registration(
            store, state.lab, content.cas, content.images, content.fs, work.builder, self.uploads
        )

    def _wire_settings(self, state: State) -> None:
        retention = Retention(state.store, state.clock, self.image_expiry)
        self.lab_settings = LabSettings(
            state.store, state.clock, state.sealer, state.settings, self.shares, retention
        )

    def _wire_jobs(
        self, state: State, content: Content, host: Host, scheduling: Scheduling, work: Work
    ) -> None:
        """Wire batch jobs and Slurm's commands."""
        config, store, clock, cluster = state.config, state.store, state.clock, state.cluster
        self.job_layers = JobLayers(content.cas, content.images, content.fs, self.uploads, store)
        self.job_views = JobViews(
            config, store, clock, scheduling.allocator, scheduling.monitor, work.jobs
        )
        self.job_files = JobFiles(store, content.images, content.fs, self.live_requests)
        self.home_copies = HomeCopies(state.host_id, state.cluster, work.homes)
        self.cuda_reader = CUDAReader(scheduling.allocator, content.images, content.fs)
        self.build_targets = BuildTargets(scheduling.allocator, scheduling.monitor, work.placer)
        self.jobs = Jobs(
            config,
            store,
            clock,
            content.images,
            content.copies,
            scheduling.allocator,
            scheduling.monitor,
            work.jobs,
            self.registration,
            self.job_layers,
            self.job_views,
            SharedDirectories(
                store,
                content.images,
                content.fs,
                content.copies,
                self.live_places,
                self.live_requests,
            ),
            WorkspaceJobs(store, content.images, content.fs, self.home_copies),
            self.cuda_reader,
            work.builder.image_architectures,
            JobRecipes(state.sealer, content.copies),
            self.sandbox_makers.end_of_jobs,
        )
        self.build_logs = BuildLogs(work.jobs)
        self.job_containers = JobContainers(store, host.runtime, work.dispatcher, work.jobs)
        self.job_explanations = JobExplanations(store, clock, self.job_views)
        self.slurm_hosts = SlurmHosts(
            config, store, state.host_id, cluster, scheduling.allocator, work.agent
        )
        self.slurm_jobs = SlurmJobs(
            config, store, cluster, scheduling.allocator, work.jobs, self.jobs, self.slurm_hosts
        )
        self.slurm_views = SlurmViews(store, cluster, work.jobs, self.job_views, self.jobs)

    def _wire_containers(
        self, state: State, content: Content, host: Host, scheduling: Scheduling, work: Work
    ) -> None:
        """Wire sandboxes, shells, the containers and logs of all work, and answers to guests."""
        config, store, clock, cluster = state.config, state.store, state.clock, state.cluster
        self.containers = Containers(
            self.work_index, host.runtime, work.dispatcher, self.job_containers
        )
        self.sandbox_control = SandboxControl(
            store, clock, state.host_id, cluster, work.agent, work.single_attempts
        )
        self.sandbox_starter = SandboxStarter(
            store,
            clock,
            scheduling.monitor,
            work.placer,
            work.single_attempts,
            work.agent,
            self.sandbox_makers,
        )
        self.shells = ShellControl(
            host_id=state.host_id,
            config=config,
            store=store,
            sealer=state.sealer,
            placer=work.placer,
            attempts=work.single_attempts,
            agent=work.agent,
            images=content.images,
            registration=self.registration,
        )
        self.workspaces = WorkspaceControl(
            store,
            clock,
            state.identities,
            work.placer,
            work.single_attempts,
            self.registration,
            self.home_copies,
        )
        attempt_logs = AttemptLogs(
            config,
            store,
            clock,
            work.log_access,
            content.cas,
            content.fetcher,
            work.jobs,
        )
        self.call_records = CallRecords(cluster, state.history)
        self.calls = Calls(
            store, cluster, work.dispatcher, work.durable, work.attempts, self.call_records
        )
        self.log_reader = LogReader(
            store,
            cluster,
            state.logs,
            work.dispatcher,
            work.builder,
            attempt_logs,
            self.build_logs,
            RunLogs(self.calls, state.logs),
        )
        self.guest_requests = GuestRequests(
            store,
            clock,
            state.host_id,
            cluster,
            state.sealer,
            state.issuer,
            content.images,
            content.copies,
            host.attachments,
            scheduling.allocator,
            work.credentials,
            work.guests,
            host.commits,
            host.lab_locks,
            work.guest_consent,
        )

    def _wire_job_changes(self, state: State, content: Content, host: Host, work: Work) -> None:
        """Wire what mends a job, and what traces its results."""
        store, clock, images, fs = state.store, state.clock, content.images, content.fs
        self.job_workspaces = JobWorkspaces(
            store, clock, state.sealer, images, fs, content.copies, work.placer, self.workspaces
        )
        self.workspace_files = WorkspaceFiles(
            store, images, fs, Leases(store, clock), self.workspaces
        )
        self.workspace_images = WorkspaceImages(self.workspace_files, work.builder)
        self.job_updates = JobUpdates(store, clock, work.jobs, self.jobs, self.job_workspaces)
        self.provenance = Provenance(state.config, store, clock, images, fs, work.jobs, self.jobs)
        self.job_inputs = JobInputs(store, clock, images, content.copies, work.jobs, self.job_files)
        self.job_images = JobImages(
            store,
            clock,
            host.attachments,
            work.builder,
            work.jobs,
            self.jobs,
            self.job_updates,
            self.build_logs,
            self.build_targets,
        )
        self.shared_jobs = SharedJobs(store)
        self.job_rights = JobRights(store, self.host_directories)
        self.scheduled_jobs = ScheduledJobs(store, self.jobs, self.job_rights)
        self.schedules = Schedules(
            store=store, durable=work.durable, jobs=self.scheduled_jobs, clock=clock
        )
        self.rereader = Rereader(work.job_results.saving, clock)
        settings = SettingsFiles(images, fs)
        self.comparisons = Comparisons(
            store, clock, state.cluster, images, fs, work.job_results, self.rereader, settings
        )
        self.listed_scores = ListedScores(self.comparisons)
        self.file_purges = FilePurges(
            store, clock, images, fs, self.jobs.job_controller, self.rereader
        )
        self.job_diffs = JobDiffs(store, images, fs)
        index = OriginIndex(state.config.data_dir / "origins.db")
        self.job_origins = JobOrigins(store, images, fs, index, self.live_requests)
        self.job_curves = JobCurves(store, clock, images, fs, self.job_origins)

    def _wire_apps(self, state: State, content: Content, host: Host, work: Work) -> None:
        """Wire apps and their calls."""
        config, store, clock, cluster = state.config, state.store, state.clock, state.cluster
        self.apps = Apps(
            store,
            clock,
            cluster,
            state.history,
            host.attachments,
            work.dispatcher,
            self.registration,
        )
        self.artifacts = Artifacts(store, clock, work.dispatcher, self.uploads)
        self.scheduled = ScheduledFunctions(store, clock, work.dispatcher, self.schedules)
        self.app_problems = AppProblems(store, clock, work.dispatcher, self.scheduled)
        self.problem_alerts = ProblemAlerts(
            store, clock, state.history, work.dispatcher, self.app_problems
        )
        self.custom_domains = CustomDomains(config, cluster, work.dispatcher, state.certificates)
        self.deployments = Deployments(
            store,
            clock,
            host.attachments,
            work.dispatcher,
            self.schedules,
            self.uploads,
            self.registration,
            self.apps,
            self.custom_domains,
            self.live_requests,
        )
        self.earlier_versions = EarlierVersions(store, clock, work.dispatcher, self.deployments)
        self.call_retries = CallRetries(
            store, self.calls, work.dispatcher, work.durable, self.deployments
        )
        self.json_calls = JSONCalls(store, host.attachments, work.dispatcher, work.durable)
        self.results = Results(store, clock, work.dispatcher, work.durable)
        self.callbacks = Callbacks(store, clock, host.attachments, self.webhooks, self.json_calls)
        self.sharing = Sharing(
            state.store, state.clock, work.dispatcher, self.apps, self.calls, self.shared_jobs
        )

    def _wire_cloud(self, state: State, scheduling: Scheduling) -> None:
        """Wire the cloud pools."""
        store, clock, cluster = state.store, state.clock, state.cluster
        self.cloud_credentials = CloudCredentials(
            state.config, store, clock, state.host_id, cluster
        )
        self.cloud_pools = CloudPools(
            store,
            clock,
            state.lifecycle.restored,
            scheduling.allocator,
            self.leading,
            self.cloud_credentials,
        )
        self.pool_editor = PoolEditor(
            store,
            clock,
            cluster,
            self.leading,
            self.shares.list_all,
            self.cloud_credentials,
            self.cloud_pools,
        )
        self.pool_trials = PoolTrials(
            store, clock, self.leading, self.cloud_credentials, self.cloud_pools, self.pool_editor
        )

    def _wire_storage(self, state: State, content: Content, work: Work) -> None:
        """Wire the checks and backups of what is stored."""
        config, store, cluster = state.config, state.store, state.cluster
        self.content_check = ContentCheck(
            store, state.sealer, self.copy_reports, work.builder.replication
        )
        self.upload_expiry = UploadExpiry(
            store, state.clock, content.copies.locate, self.uploads.used
        )
        self.backups = Backups(
            config,
            store,
            state.clock,
            state.host_id,
            cluster,
            state.sealer,
            state.history,
            content.images,
            content.fetcher,
            self.content_check,
            self.live_requests,
            self.home_copies,
        )
        self.bucket_garbage = BucketGarbage(
            store,
            state.clock,
            content.bucket,
            LabView(content.storage.holders, content.storage.inventory),
            content.storage.local,
        )

    def _wire_accounts(
        self, state: State, content: Content, host: Host, scheduling: Scheduling, work: Work
    ) -> None:
        """Wire whose content fills the disks, and the users' quotas."""
        store, clock = state.store, state.clock
        attribution = Attribution(store, clock, content.images, content.storage.inventory)
        self.storage_accounts = StorageAccounts(
            store, clock, attribution, lambda: scheduling.monitor.reports, self.shares.load_rules
        )
        storage = content.storage
        self.attempt_release = AttemptRelease(
            store, clock, state.history, content.fs, storage.local, storage.keeper, storage.holders
        )
        self.purge_previews = PurgePreviews(
            store, clock, content.images, storage.inventory, work.jobs
        )
        self.upload_quotas = UploadQuotas(store, self.storage_accounts, host.volumes)
        self.upload_admission = UploadAdmission(
            state.cluster, state.identities, self.upload_quotas, self.job_containers
        )
        self.disk_report = DiskReport(
            state.config, store, state.cluster, content.cas, work.agent, attribution
        )
