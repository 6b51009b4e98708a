-- The tables, indexes and triggers of schema 8, as release 0.7.0 makes them. Never edit this file.

CREATE TABLE IF NOT EXISTS log (log_index INTEGER PRIMARY KEY, term INTEGER NOT NULL, kind INTEGER
    NOT NULL, proposal INTEGER NOT NULL, command BLOB NOT NULL, chain BLOB NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS meta (one INTEGER PRIMARY KEY CHECK (one = 1), applied INTEGER NOT NULL,
    chain BLOB NOT NULL, identity TEXT NOT NULL, term INTEGER NOT NULL, vote TEXT NOT NULL, members
    TEXT NOT NULL, members_at INTEGER NOT NULL, base_term INTEGER NOT NULL, epoch INTEGER NOT NULL)
    STRICT;
CREATE TABLE IF NOT EXISTS images (id TEXT PRIMARY KEY, index_digest TEXT NOT NULL, index_bytes
    INTEGER NOT NULL, entries INTEGER NOT NULL, size_bytes INTEGER NOT NULL, blobs INTEGER NOT
    NULL, python TEXT, config TEXT NOT NULL, history TEXT NOT NULL, expires_at_us INTEGER NOT NULL,
    created_at_us INTEGER NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS image_names (name TEXT PRIMARY KEY, image_id TEXT NOT NULL, at_us
    INTEGER NOT NULL) STRICT;
CREATE INDEX IF NOT EXISTS image_names_by_image ON image_names (image_id);
CREATE TABLE IF NOT EXISTS layers (key TEXT PRIMARY KEY, image_id TEXT NOT NULL, at_us INTEGER NOT
    NULL) STRICT;
CREATE INDEX IF NOT EXISTS layers_by_image ON layers (image_id);
CREATE TABLE IF NOT EXISTS uploads (sha256 TEXT PRIMARY KEY, digest TEXT NOT NULL, size_bytes
    INTEGER NOT NULL, at_us INTEGER NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS cluster (only INTEGER PRIMARY KEY CHECK (only = 1), id TEXT NOT NULL,
    ca_certificate TEXT NOT NULL, created_at_us INTEGER NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS hosts (id TEXT PRIMARY KEY, name TEXT NOT NULL, address TEXT NOT NULL,
    role TEXT NOT NULL, state TEXT NOT NULL, reason TEXT NOT NULL, labels TEXT NOT NULL,
    drain_until_us INTEGER NOT NULL, joined_at_us INTEGER NOT NULL, member TEXT NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS join_tokens (id TEXT PRIMARY KEY, secret_hash TEXT NOT NULL, role TEXT
    NOT NULL, labels TEXT NOT NULL, expires_at_us INTEGER NOT NULL, uses_left INTEGER NOT NULL,
    created_at_us INTEGER NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS environments (name TEXT PRIMARY KEY, created_at_us INTEGER NOT NULL)
    STRICT;
CREATE TABLE IF NOT EXISTS apps (id TEXT PRIMARY KEY, environment TEXT NOT NULL, name TEXT NOT
    NULL, state TEXT NOT NULL, version INTEGER NOT NULL, created_at_us INTEGER NOT NULL,
    stopped_at_us INTEGER NOT NULL, reason TEXT NOT NULL, tags TEXT NOT NULL) STRICT;
CREATE UNIQUE INDEX IF NOT EXISTS apps_deployed ON apps (environment, name) WHERE state = 'deployed';
CREATE INDEX IF NOT EXISTS apps_stopped ON apps (stopped_at_us);
CREATE TABLE IF NOT EXISTS app_versions (app_id TEXT NOT NULL, version INTEGER NOT NULL, at_us
    INTEGER NOT NULL, fingerprint TEXT NOT NULL, tag TEXT NOT NULL, commit_info TEXT NOT NULL,
    strategy TEXT NOT NULL, definition BLOB NOT NULL, PRIMARY KEY (app_id, version)) STRICT;
CREATE TABLE IF NOT EXISTS functions (id TEXT PRIMARY KEY, app_id TEXT NOT NULL, name TEXT NOT
    NULL, UNIQUE (app_id, name)) STRICT;
CREATE TABLE IF NOT EXISTS calls (number INTEGER PRIMARY KEY, id TEXT NOT NULL UNIQUE, app_id TEXT
    NOT NULL, function_id TEXT NOT NULL, function TEXT NOT NULL, kind TEXT NOT NULL, key TEXT
    UNIQUE, parent TEXT, created_at_us INTEGER NOT NULL, inputs INTEGER NOT NULL, is_last INTEGER
    NOT NULL, answered INTEGER NOT NULL, failed INTEGER NOT NULL, ended_at_us INTEGER NOT NULL,
    problem TEXT, is_expired INTEGER NOT NULL) STRICT;
CREATE INDEX IF NOT EXISTS calls_open ON calls (function_id, number) WHERE ended_at_us = 0;
CREATE INDEX IF NOT EXISTS calls_ended ON calls (ended_at_us) WHERE ended_at_us > 0;
CREATE INDEX IF NOT EXISTS calls_by_parent ON calls (parent) WHERE parent IS NOT NULL;
CREATE TABLE IF NOT EXISTS call_inputs (call_id TEXT NOT NULL, position INTEGER NOT NULL, payload
    BLOB, blob TEXT, status TEXT, sizes TEXT, result BLOB, PRIMARY KEY (call_id, position)) STRICT;
CREATE TABLE IF NOT EXISTS callbacks (call_id TEXT PRIMARY KEY, url TEXT NOT NULL, secrets TEXT NOT
    NULL, attempts INTEGER NOT NULL, due_at_us INTEGER NOT NULL, failure TEXT NOT NULL) STRICT;
CREATE INDEX IF NOT EXISTS callbacks_due ON callbacks (due_at_us) WHERE due_at_us > 0;
CREATE TRIGGER IF NOT EXISTS callbacks_of_ended AFTER UPDATE OF ended_at_us ON calls
WHEN old.ended_at_us = 0 AND new.ended_at_us > 0 BEGIN
    UPDATE callbacks SET due_at_us = new.ended_at_us WHERE call_id = new.id;
END;
CREATE TABLE IF NOT EXISTS artifacts (call_id TEXT NOT NULL, path TEXT NOT NULL, blob TEXT NOT
    NULL, size_bytes INTEGER NOT NULL, at_us INTEGER NOT NULL, PRIMARY KEY (call_id, path)) STRICT;
CREATE TABLE IF NOT EXISTS schedules (function_id TEXT PRIMARY KEY, app_id TEXT NOT NULL,
    environment TEXT NOT NULL, function TEXT NOT NULL, schedule TEXT NOT NULL, anchor_us INTEGER
    NOT NULL, considered_us INTEGER NOT NULL, is_paused INTEGER NOT NULL, last_call_id TEXT) STRICT;
CREATE TABLE IF NOT EXISTS schedule_fires (function_id TEXT NOT NULL, due_at_us INTEGER NOT NULL,
    at_us INTEGER NOT NULL, call_id TEXT, outcome TEXT NOT NULL, PRIMARY KEY (function_id,
    due_at_us)) STRICT;
CREATE TABLE IF NOT EXISTS replies (request_id TEXT PRIMARY KEY, at_us INTEGER NOT NULL, reply BLOB
    NOT NULL, blobs TEXT NOT NULL) STRICT;
CREATE INDEX IF NOT EXISTS replies_by_time ON replies (at_us);
CREATE TABLE IF NOT EXISTS objects (id TEXT PRIMARY KEY, kind TEXT NOT NULL, environment TEXT NOT
    NULL, name TEXT NOT NULL, owner TEXT NOT NULL, expires_at_us INTEGER NOT NULL, created_at_us
    INTEGER NOT NULL) STRICT;
CREATE UNIQUE INDEX IF NOT EXISTS objects_by_name ON objects (kind, environment, name);
CREATE INDEX IF NOT EXISTS objects_by_expiry ON objects (expires_at_us) WHERE expires_at_us > 0;
CREATE TABLE IF NOT EXISTS dict_entries (position INTEGER PRIMARY KEY, dict_id TEXT NOT NULL, key
    BLOB NOT NULL, data BLOB NOT NULL, blob TEXT, used_at_us INTEGER NOT NULL) STRICT;
CREATE UNIQUE INDEX IF NOT EXISTS dict_entries_by_key ON dict_entries (dict_id, key);
CREATE INDEX IF NOT EXISTS dict_entries_by_dict ON dict_entries (dict_id, position);
CREATE INDEX IF NOT EXISTS dict_entries_by_use ON dict_entries (used_at_us);
CREATE INDEX IF NOT EXISTS dict_entries_by_blob ON dict_entries (blob) WHERE blob IS NOT NULL;
CREATE TRIGGER IF NOT EXISTS dict_entries_go AFTER DELETE ON objects WHEN old.kind = 'dict' BEGIN
    DELETE FROM dict_entries WHERE dict_id = old.id;
END;
CREATE TABLE IF NOT EXISTS queue_partitions (queue_id TEXT NOT NULL, partition TEXT NOT NULL, first
    INTEGER NOT NULL, next INTEGER NOT NULL, expires_at_us INTEGER NOT NULL, PRIMARY KEY (queue_id,
    partition)) STRICT;
CREATE INDEX IF NOT EXISTS queue_partitions_by_expiry ON queue_partitions (expires_at_us);
CREATE TABLE IF NOT EXISTS queue_items (queue_id TEXT NOT NULL, partition TEXT NOT NULL, position
    INTEGER NOT NULL, data BLOB NOT NULL, blob TEXT, PRIMARY KEY (queue_id, partition, position))
    STRICT;
CREATE INDEX IF NOT EXISTS queue_items_by_blob ON queue_items (blob) WHERE blob IS NOT NULL;
CREATE TRIGGER IF NOT EXISTS queue_partitions_go AFTER DELETE ON objects WHEN old.kind = 'queue' BEGIN
    DELETE FROM queue_partitions WHERE queue_id = old.id;
END;
CREATE TRIGGER IF NOT EXISTS queue_items_go AFTER DELETE ON queue_partitions BEGIN
    DELETE FROM queue_items WHERE queue_id = old.queue_id AND partition = old.partition;
END;
CREATE TABLE IF NOT EXISTS secrets (secret_id TEXT PRIMARY KEY, keys TEXT NOT NULL, sealed BLOB NOT
    NULL, revision TEXT NOT NULL, changed_at_us INTEGER NOT NULL) STRICT;
CREATE TRIGGER IF NOT EXISTS secrets_go AFTER DELETE ON objects WHEN old.kind = 'secret' BEGIN
    DELETE FROM secrets WHERE secret_id = old.id;
END;
CREATE TABLE IF NOT EXISTS sandboxes (id TEXT PRIMARY KEY, environment TEXT NOT NULL, app TEXT NOT
    NULL, name TEXT, tags TEXT NOT NULL, image_id TEXT NOT NULL, isolation TEXT NOT NULL, host_id
    TEXT NOT NULL, created_at_us INTEGER NOT NULL, ended_at_us INTEGER, returncode INTEGER, reason
    TEXT NOT NULL) STRICT;
CREATE UNIQUE INDEX IF NOT EXISTS sandboxes_by_name ON sandboxes (environment, app, name)
    WHERE name IS NOT NULL AND ended_at_us IS NULL;
CREATE INDEX IF NOT EXISTS sandboxes_by_end ON sandboxes (ended_at_us);
CREATE TABLE IF NOT EXISTS traces (image_id TEXT NOT NULL, function TEXT NOT NULL, reads TEXT NOT
    NULL, at_us INTEGER NOT NULL, PRIMARY KEY (image_id, function)) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS volume_versions (volume_id TEXT NOT NULL, version INTEGER NOT NULL,
    image_id TEXT NOT NULL, entries INTEGER NOT NULL, size_bytes INTEGER NOT NULL, writer TEXT NOT
    NULL, is_draft INTEGER NOT NULL, at_us INTEGER NOT NULL, PRIMARY KEY (volume_id, version))
    STRICT;
CREATE TABLE IF NOT EXISTS quotas (subject TEXT PRIMARY KEY, size_bytes INTEGER NOT NULL) STRICT;
CREATE TRIGGER IF NOT EXISTS volume_versions_go AFTER DELETE ON objects WHEN old.kind = 'volume' BEGIN
    DELETE FROM volume_versions WHERE volume_id = old.id;
    DELETE FROM quotas WHERE subject = old.id;
END;
CREATE TABLE IF NOT EXISTS users (id TEXT PRIMARY KEY, name TEXT NOT NULL UNIQUE, role TEXT NOT
    NULL, is_disabled INTEGER NOT NULL, created_at_us INTEGER NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS user_tokens (id TEXT PRIMARY KEY, user_id TEXT NOT NULL, name TEXT NOT
    NULL, hash BLOB NOT NULL UNIQUE, expires_at_us INTEGER NOT NULL, created_at_us INTEGER NOT
    NULL) STRICT;
CREATE INDEX IF NOT EXISTS user_tokens_by_user ON user_tokens (user_id);
CREATE TABLE IF NOT EXISTS certificates (domain TEXT PRIMARY KEY, issuer TEXT NOT NULL, sealed BLOB
    NOT NULL, expires_at_us INTEGER NOT NULL, at_us INTEGER NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS acme_account (one INTEGER PRIMARY KEY CHECK (one = 1), sealed BLOB NOT
    NULL) STRICT;
CREATE TABLE IF NOT EXISTS proxy_tokens (id TEXT NOT NULL, environment TEXT NOT NULL, name TEXT NOT
    NULL, user_id TEXT NOT NULL, hash BLOB NOT NULL, created_at_us INTEGER NOT NULL, PRIMARY KEY
    (id, environment)) STRICT;
CREATE TRIGGER IF NOT EXISTS proxy_tokens_go_with_environment AFTER DELETE ON environments BEGIN
    DELETE FROM proxy_tokens WHERE environment = old.name;
END;
CREATE TRIGGER IF NOT EXISTS proxy_tokens_go_with_user AFTER DELETE ON users BEGIN
    DELETE FROM proxy_tokens WHERE user_id = old.id;
END;
CREATE TABLE IF NOT EXISTS memory_snapshots (id TEXT PRIMARY KEY, snapshot TEXT NOT NULL,
    expires_at_us INTEGER NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS owners (subject TEXT PRIMARY KEY, owner TEXT NOT NULL) STRICT, WITHOUT
    ROWID;
CREATE TRIGGER IF NOT EXISTS owners_go_with_app AFTER DELETE ON apps BEGIN
    DELETE FROM owners WHERE subject = old.id;
END;
CREATE TRIGGER IF NOT EXISTS owners_go_with_call AFTER DELETE ON calls BEGIN
    DELETE FROM owners WHERE subject = old.id;
END;
CREATE TRIGGER IF NOT EXISTS owners_go_with_sandbox AFTER DELETE ON sandboxes BEGIN
    DELETE FROM owners WHERE subject = old.id;
END;
CREATE TABLE IF NOT EXISTS private_objects (object_id TEXT PRIMARY KEY) STRICT, WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS owners_go_with_object AFTER DELETE ON objects BEGIN
    DELETE FROM owners WHERE subject = old.id;
    DELETE FROM private_objects WHERE object_id = old.id;
END;
CREATE TABLE IF NOT EXISTS attempts (number INTEGER PRIMARY KEY, work_id TEXT NOT NULL, position
    INTEGER NOT NULL, token INTEGER NOT NULL, host_id TEXT NOT NULL, container_id TEXT NOT NULL,
    created_at_us INTEGER NOT NULL, started_at_us INTEGER NOT NULL, is_exclusive INTEGER NOT NULL,
    usual_s REAL, ended_at_us INTEGER NOT NULL, outcome TEXT NOT NULL, reason TEXT NOT NULL, UNIQUE
    (work_id, position, token)) STRICT;
CREATE INDEX IF NOT EXISTS attempts_by_end ON attempts (ended_at_us);
CREATE INDEX IF NOT EXISTS attempts_without_success ON attempts (work_id, position) WHERE outcome != 'succeeded';
CREATE TABLE IF NOT EXISTS host_patience (host_id TEXT PRIMARY KEY, boot_id TEXT NOT NULL, min_s
    REAL NOT NULL, max_s REAL NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS usage (owner TEXT PRIMARY KEY, share REAL NOT NULL, at_us INTEGER NOT
    NULL) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS shares (kind TEXT NOT NULL, name TEXT NOT NULL, group_name TEXT NOT
    NULL, weight REAL NOT NULL, gpus_guaranteed INTEGER NOT NULL, gpus_max INTEGER, gpu_hours_max
    REAL, queued_max INTEGER, PRIMARY KEY (kind, name)) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS gpu_names (name TEXT PRIMARY KEY, means TEXT NOT NULL) STRICT, WITHOUT
    ROWID;
CREATE TABLE IF NOT EXISTS jobs (number INTEGER PRIMARY KEY AUTOINCREMENT, id TEXT NOT NULL UNIQUE,
    name TEXT NOT NULL, owner TEXT NOT NULL, environment TEXT NOT NULL, submitted_at_us INTEGER NOT
    NULL, terms TEXT NOT NULL, program TEXT NOT NULL, layers TEXT NOT NULL, dependency TEXT NOT
    NULL, state TEXT NOT NULL, priority INTEGER NOT NULL, is_held INTEGER NOT NULL, is_released
    INTEGER NOT NULL, is_cancelled INTEGER NOT NULL, queued_at_us INTEGER NOT NULL, started_at_us
    INTEGER NOT NULL, ended_at_us INTEGER NOT NULL, reason TEXT NOT NULL, outcome TEXT, exit_status
    INTEGER, counts TEXT NOT NULL) STRICT;
CREATE INDEX IF NOT EXISTS jobs_by_end ON jobs (ended_at_us);
CREATE INDEX IF NOT EXISTS jobs_ended ON jobs (number) WHERE ended_at_us > 0;
CREATE INDEX IF NOT EXISTS jobs_by_state ON jobs (state, number);
CREATE INDEX IF NOT EXISTS jobs_by_name ON jobs (name, ended_at_us);
CREATE INDEX IF NOT EXISTS jobs_by_owner ON jobs (owner, ended_at_us);
CREATE TABLE IF NOT EXISTS job_tasks (job_id TEXT NOT NULL, position INTEGER NOT NULL, state TEXT
    NOT NULL, attempts INTEGER NOT NULL, failures INTEGER NOT NULL, losses INTEGER NOT NULL, reason
    TEXT NOT NULL, outcome TEXT, exit_status INTEGER, files TEXT NOT NULL DEFAULT '', PRIMARY KEY
    (job_id, position)) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS job_rank_files (job_id TEXT NOT NULL, position INTEGER NOT NULL, rank
    INTEGER NOT NULL, files TEXT NOT NULL, PRIMARY KEY (job_id, position, rank)) STRICT, WITHOUT
    ROWID;
CREATE TABLE IF NOT EXISTS job_attempts (container_id TEXT PRIMARY KEY, job_id TEXT NOT NULL,
    position INTEGER NOT NULL, number INTEGER NOT NULL, host_id TEXT NOT NULL, gpus TEXT NOT NULL,
    started_at_us INTEGER NOT NULL, rank INTEGER NOT NULL, gang TEXT, began_at_us INTEGER NOT NULL
    DEFAULT 0, saved_at_us INTEGER NOT NULL DEFAULT 0, stop TEXT, stop_reason TEXT NOT NULL DEFAULT
    '', ended_at_us INTEGER NOT NULL DEFAULT 0, outcome TEXT NOT NULL DEFAULT 'running', reason
    TEXT NOT NULL DEFAULT '', exit_status INTEGER, peak_bytes INTEGER NOT NULL DEFAULT 0, cpu_s
    REAL NOT NULL DEFAULT 0, is_settled INTEGER NOT NULL DEFAULT 0) STRICT;
CREATE INDEX IF NOT EXISTS job_attempts_of_task ON job_attempts (job_id, position, number);
CREATE INDEX IF NOT EXISTS job_attempts_unsettled ON job_attempts (host_id) WHERE NOT is_settled;
CREATE TABLE IF NOT EXISTS job_notices (number INTEGER PRIMARY KEY AUTOINCREMENT, job_id TEXT NOT
    NULL, event TEXT NOT NULL, reason TEXT NOT NULL, at_us INTEGER NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS job_epoch (one INTEGER PRIMARY KEY CHECK (one = 1), epoch INTEGER NOT
    NULL) STRICT;
CREATE TABLE IF NOT EXISTS policy (one INTEGER PRIMARY KEY CHECK (one = 1), ownership INTEGER NOT
    NULL, preemption INTEGER NOT NULL, slurm INTEGER NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS notify_defaults (owner TEXT PRIMARY KEY, targets TEXT NOT NULL) STRICT,
    WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS notifications (number INTEGER PRIMARY KEY AUTOINCREMENT, owner TEXT NOT
    NULL, target TEXT NOT NULL, event TEXT NOT NULL, attempts INTEGER NOT NULL, due_at_us INTEGER
    NOT NULL, failure TEXT NOT NULL) STRICT;
CREATE INDEX IF NOT EXISTS notifications_by_lane ON notifications (owner, target, number, due_at_us);
CREATE INDEX IF NOT EXISTS notifications_by_time ON notifications (due_at_us, owner, target);
CREATE TABLE IF NOT EXISTS notifications_lost (number INTEGER PRIMARY KEY AUTOINCREMENT, owner TEXT
    NOT NULL, target TEXT NOT NULL, job_id TEXT NOT NULL, count INTEGER NOT NULL, failure TEXT NOT
    NULL, at_us INTEGER NOT NULL) STRICT;
CREATE TRIGGER IF NOT EXISTS notify_defaults_go_with_user AFTER DELETE ON users BEGIN
    DELETE FROM notify_defaults WHERE owner = old.name;
    DELETE FROM notifications_lost WHERE owner = old.name;
END;
CREATE TABLE IF NOT EXISTS alerts (key TEXT PRIMARY KEY, at_us INTEGER NOT NULL) STRICT, WITHOUT
    ROWID;
CREATE TABLE IF NOT EXISTS backups (one INTEGER PRIMARY KEY CHECK (one = 1), status TEXT NOT NULL,
    sealed BLOB NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS usage_days (day INTEGER NOT NULL, owner TEXT NOT NULL, group_name TEXT
    NOT NULL, kind TEXT NOT NULL, gpu_held_s REAL NOT NULL, gpu_used_s REAL NOT NULL, cpu_held_s
    REAL NOT NULL, cpu_used_s REAL NOT NULL, PRIMARY KEY (day, owner, group_name, kind)) STRICT,
    WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS usage_marks (id TEXT PRIMARY KEY, until_us INTEGER NOT NULL, cpu_s REAL
    NOT NULL, expires_at_us INTEGER NOT NULL) STRICT, WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS usage_marks_by_expiry ON usage_marks (expires_at_us);
CREATE TABLE IF NOT EXISTS job_curves (container_id TEXT PRIMARY KEY, curve TEXT NOT NULL) STRICT;
CREATE TRIGGER IF NOT EXISTS job_curves_go_with_attempt AFTER DELETE ON job_attempts BEGIN
    DELETE FROM job_curves WHERE container_id = old.container_id;
END;
CREATE TABLE IF NOT EXISTS cloud_pools (name TEXT PRIMARY KEY, record TEXT NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS cloud_launches (id TEXT PRIMARY KEY, pool TEXT NOT NULL, gone_at_us
    INTEGER NOT NULL, record TEXT NOT NULL) STRICT;
CREATE INDEX IF NOT EXISTS cloud_launches_gone ON cloud_launches (gone_at_us);
CREATE TABLE IF NOT EXISTS cloud_spending (pool TEXT NOT NULL, user TEXT NOT NULL, day INTEGER NOT
    NULL, dollars REAL NOT NULL, PRIMARY KEY (pool, user, day)) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS guests (id TEXT PRIMARY KEY, site TEXT NOT NULL, private_address TEXT
    NOT NULL, ends_at_us INTEGER NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS guest_grants (id TEXT PRIMARY KEY, host_id TEXT NOT NULL, content TEXT
    NOT NULL, ended_at_us INTEGER NOT NULL) STRICT;
CREATE INDEX IF NOT EXISTS guest_grants_by_host ON guest_grants (host_id);
CREATE TABLE IF NOT EXISTS former_workers (id TEXT PRIMARY KEY, noted_at_us INTEGER NOT NULL)
    STRICT;
CREATE TABLE IF NOT EXISTS lineage (id TEXT NOT NULL, maker TEXT NOT NULL, role TEXT NOT NULL,
    ends_at_us INTEGER NOT NULL, PRIMARY KEY (id, maker)) STRICT;
CREATE TABLE IF NOT EXISTS dict_lengths (dict_id TEXT PRIMARY KEY, entries INTEGER NOT NULL)
    STRICT, WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS dict_lengths_grow AFTER INSERT ON dict_entries BEGIN
    INSERT INTO dict_lengths VALUES (new.dict_id, 1)
        ON CONFLICT (dict_id) DO UPDATE SET entries = entries + 1;
END;
CREATE TRIGGER IF NOT EXISTS dict_lengths_shrink AFTER DELETE ON dict_entries BEGIN
    UPDATE dict_lengths SET entries = entries - 1 WHERE dict_id = old.dict_id;
    DELETE FROM dict_lengths WHERE dict_id = old.dict_id AND entries = 0;
END;
CREATE TABLE IF NOT EXISTS deleted_volumes (id TEXT PRIMARY KEY, environment TEXT NOT NULL, name
    TEXT NOT NULL, owner TEXT NOT NULL, is_private INTEGER NOT NULL, size_bytes INTEGER NOT NULL,
    deleted_at_us INTEGER NOT NULL, created_at_us INTEGER NOT NULL, user_id TEXT NOT NULL,
    quota_bytes INTEGER, versions TEXT NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS answers (request_id TEXT PRIMARY KEY, at_us INTEGER NOT NULL, answer
    BLOB NOT NULL) STRICT;
CREATE INDEX IF NOT EXISTS answers_by_time ON answers (at_us);
CREATE TABLE IF NOT EXISTS unix_accounts (user_name TEXT PRIMARY KEY, account TEXT NOT NULL)
    STRICT, WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS new_user_has_no_link AFTER INSERT ON users BEGIN
    DELETE FROM unix_accounts WHERE user_name = new.name;
END;
CREATE TABLE IF NOT EXISTS job_logs (container_id TEXT PRIMARY KEY, size_bytes INTEGER NOT NULL,
    blob TEXT, content BLOB NOT NULL) STRICT;
CREATE TRIGGER IF NOT EXISTS log_goes_with_attempt AFTER DELETE ON job_attempts BEGIN
    DELETE FROM job_logs WHERE container_id = old.container_id;
END;
CREATE TABLE IF NOT EXISTS job_actions (job_id TEXT NOT NULL, position INTEGER NOT NULL, code TEXT
    NOT NULL, at_us INTEGER NOT NULL, user TEXT NOT NULL, attempt INTEGER NOT NULL, UNIQUE (job_id,
    position, code, at_us)) STRICT;
CREATE TRIGGER IF NOT EXISTS actions_go_with_job AFTER DELETE ON jobs BEGIN
    DELETE FROM job_actions WHERE job_id = old.id;
END;
CREATE TABLE IF NOT EXISTS job_revisions (job_id TEXT NOT NULL, until_us INTEGER NOT NULL, user
    TEXT NOT NULL, terms TEXT NOT NULL, program TEXT NOT NULL, layers TEXT NOT NULL, UNIQUE
    (job_id, until_us)) STRICT;
CREATE TRIGGER IF NOT EXISTS revisions_go_with_job AFTER DELETE ON jobs BEGIN
    DELETE FROM job_revisions WHERE job_id = old.id;
END;
CREATE TABLE IF NOT EXISTS attempt_orders (container_id TEXT PRIMARY KEY, needs TEXT NOT NULL,
    content BLOB NOT NULL) STRICT;
CREATE INDEX IF NOT EXISTS single_attempts_by_end ON job_attempts (ended_at_us) WHERE job_id = container_id;
CREATE TRIGGER IF NOT EXISTS single_attempt_ends AFTER UPDATE OF ended_at_us ON job_attempts
WHEN new.job_id = new.container_id BEGIN
    UPDATE job_attempts SET is_settled = 1 WHERE container_id = new.container_id;
    UPDATE attempt_orders SET content = x'' WHERE container_id = new.container_id;
    UPDATE sandboxes SET ended_at_us = new.ended_at_us, reason = new.reason,
        returncode = coalesce(new.exit_status, 137)
        WHERE id = new.container_id AND ended_at_us IS NULL;
END;
CREATE TRIGGER IF NOT EXISTS order_goes_with_attempt AFTER DELETE ON job_attempts BEGIN
    DELETE FROM attempt_orders WHERE container_id = old.container_id;
END;
CREATE TABLE IF NOT EXISTS protected_volumes (volume_id TEXT PRIMARY KEY) STRICT, WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS protection_goes_with_volume AFTER DELETE ON objects
WHEN old.id NOT IN (SELECT id FROM deleted_volumes) BEGIN
    DELETE FROM protected_volumes WHERE volume_id = old.id;
END;
CREATE TRIGGER IF NOT EXISTS protection_goes_with_deleted_volume AFTER DELETE ON deleted_volumes
WHEN old.id NOT IN (SELECT id FROM objects) BEGIN
    DELETE FROM protected_volumes WHERE volume_id = old.id;
END;
CREATE TABLE IF NOT EXISTS workspaces (id TEXT PRIMARY KEY, owner TEXT NOT NULL, user_id TEXT NOT
    NULL, name TEXT NOT NULL, request TEXT NOT NULL, created_at_us INTEGER NOT NULL, deleted_at_us
    INTEGER NOT NULL DEFAULT 0, host_id TEXT NOT NULL DEFAULT '', moves INTEGER NOT NULL DEFAULT 0,
    container_id TEXT NOT NULL DEFAULT '', last_run TEXT NOT NULL DEFAULT '', saved TEXT NOT NULL
    DEFAULT '{}') STRICT;
CREATE UNIQUE INDEX IF NOT EXISTS workspaces_by_name ON workspaces (owner, name) WHERE deleted_at_us = 0;
CREATE INDEX IF NOT EXISTS workspaces_by_container ON workspaces (container_id);
CREATE TRIGGER IF NOT EXISTS workspace_has_run AFTER UPDATE OF began_at_us ON job_attempts
WHEN new.job_id = new.container_id AND new.began_at_us > 0 BEGIN
    UPDATE workspaces SET last_run = container_id WHERE container_id = new.container_id;
END;
CREATE TRIGGER IF NOT EXISTS workspaces_lose_their_user AFTER DELETE ON users BEGIN
    UPDATE workspaces SET owner = owner || ' (' || old.id || ')' WHERE user_id = old.id;
END;
CREATE TABLE IF NOT EXISTS job_volumes (container_id TEXT NOT NULL, volume_id TEXT NOT NULL, job_id
    TEXT NOT NULL, image_id TEXT NOT NULL, is_empty INTEGER NOT NULL, name TEXT NOT NULL, version
    INTEGER NOT NULL, is_written INTEGER NOT NULL, is_kept INTEGER NOT NULL, PRIMARY KEY
    (container_id, volume_id)) STRICT;
CREATE INDEX IF NOT EXISTS job_volumes_by_job ON job_volumes (job_id);
CREATE INDEX IF NOT EXISTS job_volumes_kept ON job_volumes (image_id) WHERE is_kept;
CREATE TRIGGER IF NOT EXISTS job_writes_volume AFTER INSERT ON volume_versions WHEN new.writer != '' BEGIN
    UPDATE job_volumes SET is_written = 1
    WHERE container_id = new.writer AND volume_id = new.volume_id AND NOT is_written;
END;
CREATE TABLE IF NOT EXISTS replay_volumes (volume_id TEXT PRIMARY KEY, job_id TEXT NOT NULL, name
    TEXT NOT NULL, version INTEGER NOT NULL) STRICT;
CREATE INDEX IF NOT EXISTS replay_volumes_by_job ON replay_volumes (job_id);
CREATE TABLE IF NOT EXISTS kept_jobs (job_id TEXT PRIMARY KEY) STRICT;
CREATE TRIGGER IF NOT EXISTS volumes_go_with_job AFTER DELETE ON jobs BEGIN
    DELETE FROM job_volumes WHERE job_id = old.id;
    DELETE FROM objects
    WHERE id IN (SELECT volume_id FROM replay_volumes WHERE job_id = old.id) AND expires_at_us > 0;
    DELETE FROM replay_volumes WHERE job_id = old.id;
END;
CREATE TABLE IF NOT EXISTS job_import_times (job_id TEXT PRIMARY KEY, import_us INTEGER NOT NULL,
    run_us INTEGER NOT NULL) STRICT;
CREATE TRIGGER IF NOT EXISTS import_times_go_with_job AFTER DELETE ON jobs BEGIN
    DELETE FROM job_import_times WHERE job_id = old.id;
END;
CREATE TABLE IF NOT EXISTS job_workspaces (workspace_id TEXT PRIMARY KEY, job_id TEXT NOT NULL,
    position INTEGER NOT NULL, attempts INTEGER NOT NULL, files TEXT NOT NULL) STRICT;
CREATE TRIGGER IF NOT EXISTS job_goes_with_workspace AFTER DELETE ON workspaces BEGIN
    DELETE FROM job_workspaces WHERE workspace_id = old.id;
END;
CREATE TABLE IF NOT EXISTS tensorboards (owner TEXT PRIMARY KEY, jobs TEXT NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS invitations (id TEXT PRIMARY KEY, user_id TEXT NOT NULL UNIQUE, hash
    BLOB NOT NULL UNIQUE, expires_at_us INTEGER NOT NULL, limit_us INTEGER NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS renewals (token_id TEXT PRIMARY KEY, period_us INTEGER NOT NULL,
    limit_us INTEGER NOT NULL) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS sign_in_provider (one INTEGER PRIMARY KEY CHECK (one = 1), settings TEXT
    NOT NULL, secret BLOB NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS provider_accounts (issuer TEXT NOT NULL, subject TEXT NOT NULL, user_id
    TEXT NOT NULL, is_by_groups INTEGER NOT NULL, PRIMARY KEY (issuer, subject)) STRICT, WITHOUT
    ROWID;
CREATE TABLE IF NOT EXISTS access_requests (id TEXT PRIMARY KEY, info TEXT NOT NULL, asked_at_us
    INTEGER NOT NULL) STRICT;
CREATE TRIGGER IF NOT EXISTS renewal_goes_with_token AFTER DELETE ON user_tokens BEGIN
    DELETE FROM renewals WHERE token_id = old.id;
END;
CREATE TRIGGER IF NOT EXISTS ways_in_go_with_user AFTER DELETE ON users BEGIN
    DELETE FROM invitations WHERE user_id = old.id;
    DELETE FROM provider_accounts WHERE user_id = old.id;
END;
CREATE TABLE IF NOT EXISTS model_usage_days (day INTEGER NOT NULL, owner TEXT NOT NULL, model TEXT
    NOT NULL, counter TEXT NOT NULL, group_name TEXT NOT NULL, requests INTEGER NOT NULL,
    input_tokens INTEGER NOT NULL, output_tokens INTEGER NOT NULL, PRIMARY KEY (day, owner, model,
    counter)) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS lab_settings (key TEXT PRIMARY KEY, value TEXT, changed_by TEXT NOT
    NULL, changed_at_us INTEGER NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS host_settings (host_id TEXT PRIMARY KEY, report TEXT NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS workspace_ties (id TEXT PRIMARY KEY, run TEXT NOT NULL) STRICT, WITHOUT
    ROWID;
CREATE INDEX IF NOT EXISTS workspace_ties_by_run ON workspace_ties (run);
CREATE TRIGGER IF NOT EXISTS ties_end_with_run AFTER UPDATE OF ended_at_us ON job_attempts
WHEN new.job_id = new.container_id AND new.ended_at_us > 0 BEGIN
    DELETE FROM user_tokens WHERE id IN (
    WITH RECURSIVE made (id) AS (
        SELECT id FROM workspace_ties WHERE run = old.container_id
        UNION SELECT t.id FROM workspace_ties t JOIN made ON t.run = made.id
    ) SELECT id FROM made
);
    DELETE FROM proxy_tokens WHERE id IN (
    WITH RECURSIVE made (id) AS (
        SELECT id FROM workspace_ties WHERE run = old.container_id
        UNION SELECT t.id FROM workspace_ties t JOIN made ON t.run = made.id
    ) SELECT id FROM made
);
    DELETE FROM workspace_ties WHERE id = old.container_id
        OR (run = old.container_id AND id NOT LIKE 'ct-%');
END;
CREATE TRIGGER IF NOT EXISTS ties_go_with_run AFTER DELETE ON job_attempts
WHEN old.job_id = old.container_id BEGIN
    DELETE FROM user_tokens WHERE id IN (
    WITH RECURSIVE made (id) AS (
        SELECT id FROM workspace_ties WHERE run = old.container_id
        UNION SELECT t.id FROM workspace_ties t JOIN made ON t.run = made.id
    ) SELECT id FROM made
);
    DELETE FROM proxy_tokens WHERE id IN (
    WITH RECURSIVE made (id) AS (
        SELECT id FROM workspace_ties WHERE run = old.container_id
        UNION SELECT t.id FROM workspace_ties t JOIN made ON t.run = made.id
    ) SELECT id FROM made
);
    DELETE FROM workspace_ties WHERE id = old.container_id
        OR (run = old.container_id AND id NOT LIKE 'ct-%');
END;
CREATE TABLE IF NOT EXISTS upload_requests (at_us INTEGER PRIMARY KEY, uploader TEXT NOT NULL)
    STRICT;
CREATE TABLE IF NOT EXISTS earlier_uploaders (digits TEXT NOT NULL, uploader TEXT NOT NULL, PRIMARY
    KEY (digits, uploader)) STRICT, WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS uploaders_go_with_upload AFTER DELETE ON uploads BEGIN
    DELETE FROM earlier_uploaders WHERE digits = substr(old.sha256, 8, 32);
END;
CREATE TABLE IF NOT EXISTS id_blocks (uid INTEGER PRIMARY KEY, block INTEGER NOT NULL UNIQUE)
    STRICT;
CREATE TABLE IF NOT EXISTS user_names (name TEXT PRIMARY KEY, since_us INTEGER NOT NULL) STRICT,
    WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS schedule_ends_with_job AFTER UPDATE OF ended_at_us ON jobs
WHEN new.ended_at_us > 0 BEGIN
    DELETE FROM schedules WHERE function_id = new.id;
    DELETE FROM schedule_fires WHERE function_id = new.id;
END;
CREATE TABLE IF NOT EXISTS job_readers (job_id TEXT NOT NULL, user_id TEXT NOT NULL, has_variables
    INTEGER NOT NULL, PRIMARY KEY (job_id, user_id)) STRICT, WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS readers_go_with_job AFTER DELETE ON jobs BEGIN
    DELETE FROM job_readers WHERE job_id = old.id;
END;
CREATE TABLE IF NOT EXISTS volume_authors (volume_id TEXT NOT NULL, path TEXT NOT NULL, author TEXT
    NOT NULL, first_ns INTEGER NOT NULL, last_ns INTEGER NOT NULL, version INTEGER NOT NULL,
    PRIMARY KEY (volume_id, path, author)) STRICT, WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS authors_go_with_volume AFTER DELETE ON objects WHEN old.kind = 'volume' BEGIN
    DELETE FROM volume_authors WHERE volume_id = old.id;
END;
CREATE TABLE IF NOT EXISTS volume_conflicts (id INTEGER PRIMARY KEY AUTOINCREMENT, volume_id TEXT
    NOT NULL, kind TEXT NOT NULL, path TEXT NOT NULL, files INTEGER NOT NULL, size_bytes INTEGER
    NOT NULL, mtime_ns INTEGER NOT NULL, loser TEXT NOT NULL, winner TEXT NOT NULL, loser_work TEXT
    NOT NULL, winner_work TEXT NOT NULL, image_id TEXT NOT NULL, at_us INTEGER NOT NULL) STRICT;
CREATE INDEX IF NOT EXISTS volume_conflicts_by_path ON volume_conflicts (volume_id, path, mtime_ns);
CREATE INDEX IF NOT EXISTS volume_conflicts_by_loser ON volume_conflicts (loser_work);
CREATE INDEX IF NOT EXISTS volume_conflicts_by_winner ON volume_conflicts (winner_work);
CREATE TRIGGER IF NOT EXISTS conflicts_go_with_volume AFTER DELETE ON objects
WHEN old.id NOT IN (SELECT id FROM deleted_volumes) BEGIN
    DELETE FROM volume_conflicts WHERE volume_id = old.id;
END;
CREATE TRIGGER IF NOT EXISTS conflicts_go_with_deleted_volume AFTER DELETE ON deleted_volumes
WHEN old.id NOT IN (SELECT id FROM objects) BEGIN
    DELETE FROM volume_conflicts WHERE volume_id = old.id;
END;
CREATE TABLE IF NOT EXISTS left_homes (workspace_id TEXT NOT NULL, moves INTEGER NOT NULL, host
    TEXT NOT NULL, path TEXT NOT NULL, files TEXT NOT NULL, at_us INTEGER NOT NULL, PRIMARY KEY
    (workspace_id, moves)) STRICT, WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS left_homes_go_with_workspace AFTER DELETE ON workspaces BEGIN
    DELETE FROM left_homes WHERE workspace_id = old.id;
END;
CREATE TABLE IF NOT EXISTS live_volumes (volume_id TEXT PRIMARY KEY, host_id TEXT NOT NULL, epoch
    INTEGER NOT NULL, is_one_host INTEGER NOT NULL, is_shared INTEGER NOT NULL, job_id TEXT NOT
    NULL, saved_at_us INTEGER NOT NULL, status TEXT NOT NULL DEFAULT '{}') STRICT;
CREATE INDEX IF NOT EXISTS live_volumes_by_job ON live_volumes (job_id);
CREATE TABLE IF NOT EXISTS live_claims (volume_id TEXT NOT NULL, container_id TEXT NOT NULL,
    host_id TEXT NOT NULL, title TEXT NOT NULL, writes INTEGER NOT NULL, has_ended INTEGER NOT
    NULL, PRIMARY KEY (volume_id, container_id)) STRICT;
CREATE TABLE IF NOT EXISTS live_writers (volume_id TEXT NOT NULL, version INTEGER NOT NULL,
    container_id TEXT NOT NULL, PRIMARY KEY (volume_id, version, container_id)) STRICT, WITHOUT
    ROWID;
CREATE TRIGGER IF NOT EXISTS live_writers_go AFTER DELETE ON volume_versions BEGIN
    DELETE FROM live_writers WHERE (volume_id, version) = (old.volume_id, old.version);
END;
CREATE TRIGGER IF NOT EXISTS shared_directory_stays AFTER INSERT ON jobs BEGIN
    UPDATE objects SET expires_at_us = 1 << 62
    WHERE id IN (SELECT volume_id FROM live_volumes WHERE job_id = new.id);
END;
CREATE TRIGGER IF NOT EXISTS shared_directory_goes AFTER DELETE ON jobs BEGIN
    DELETE FROM objects WHERE id IN (SELECT volume_id FROM live_volumes WHERE job_id = old.id);
END;
CREATE TABLE IF NOT EXISTS storage_layout (one INTEGER PRIMARY KEY CHECK (one = 1), at_us INTEGER
    NOT NULL, layout BLOB NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS external_views (host_id TEXT PRIMARY KEY, view BLOB NOT NULL) STRICT,
    WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS external_collector (id INTEGER PRIMARY KEY CHECK (id = 1), command BLOB
    NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS storage_quotas (user_id TEXT PRIMARY KEY, size_bytes INTEGER NOT NULL,
    used_bytes INTEGER NOT NULL) STRICT, WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS storage_quota_goes_with_user AFTER DELETE ON users BEGIN
    DELETE FROM storage_quotas WHERE user_id = old.id;
END;
CREATE TABLE IF NOT EXISTS purged_workspaces (id TEXT PRIMARY KEY, at_us INTEGER NOT NULL) STRICT,
    WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS workspace_notices (container_id TEXT NOT NULL, text TEXT NOT NULL,
    PRIMARY KEY (container_id, text)) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS read_leases (subject TEXT NOT NULL, name TEXT NOT NULL, content TEXT NOT
    NULL, expires_at_us INTEGER NOT NULL, PRIMARY KEY (subject, name)) STRICT;
CREATE TRIGGER IF NOT EXISTS leases_go_with_volume AFTER DELETE ON objects BEGIN
    DELETE FROM read_leases WHERE subject = old.id;
END;
CREATE TRIGGER IF NOT EXISTS leases_go_with_job AFTER DELETE ON jobs BEGIN
    DELETE FROM read_leases WHERE subject = old.id;
END;
CREATE TABLE IF NOT EXISTS retired_versions (volume_id TEXT NOT NULL, version INTEGER NOT NULL,
    image_id TEXT NOT NULL, entries INTEGER NOT NULL, size_bytes INTEGER NOT NULL, writer TEXT NOT
    NULL, is_draft INTEGER NOT NULL, at_us INTEGER NOT NULL, retired_at_us INTEGER NOT NULL,
    why_released TEXT NOT NULL, PRIMARY KEY (volume_id, version)) STRICT;
CREATE INDEX IF NOT EXISTS retired_versions_by_image ON retired_versions (volume_id, image_id);
CREATE INDEX IF NOT EXISTS job_volumes_by_image ON job_volumes (volume_id, image_id);
CREATE TRIGGER IF NOT EXISTS retired_go_with_volume AFTER DELETE ON objects
WHEN old.id NOT IN (SELECT id FROM deleted_volumes) BEGIN
    DELETE FROM retired_versions WHERE volume_id = old.id;
END;
CREATE TRIGGER IF NOT EXISTS retired_go_with_deleted_volume AFTER DELETE ON deleted_volumes
WHEN old.id NOT IN (SELECT id FROM objects) BEGIN
    DELETE FROM retired_versions WHERE volume_id = old.id;
END;
CREATE TABLE IF NOT EXISTS served_weights (copy_id TEXT PRIMARY KEY, app_id TEXT NOT NULL, model
    TEXT NOT NULL, volume_id TEXT NOT NULL, version INTEGER NOT NULL) STRICT;
CREATE TRIGGER IF NOT EXISTS replaced_weights_expire AFTER INSERT ON app_versions BEGIN
    UPDATE objects SET expires_at_us = min(expires_at_us, new.at_us + 3600000000)
    WHERE id IN (SELECT copy_id FROM served_weights WHERE app_id = new.app_id);
END;
CREATE TRIGGER IF NOT EXISTS weights_go_with_app AFTER UPDATE OF state ON apps WHEN new.state = 'stopped' BEGIN
    DELETE FROM objects WHERE id IN (SELECT copy_id FROM served_weights WHERE app_id = new.id);
END;
CREATE TRIGGER IF NOT EXISTS weights_go_with_copy AFTER DELETE ON objects BEGIN
    DELETE FROM served_weights WHERE copy_id = old.id;
END;
CREATE TABLE IF NOT EXISTS image_owners (image_id TEXT NOT NULL, owner TEXT NOT NULL, is_unlisted
    INTEGER NOT NULL, at_us INTEGER NOT NULL, PRIMARY KEY (image_id, owner)) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS own_image_names (name TEXT NOT NULL, owner TEXT NOT NULL, image_id TEXT
    NOT NULL, at_us INTEGER NOT NULL, PRIMARY KEY (name, owner)) STRICT, WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS own_image_names_by_image ON own_image_names (image_id);
CREATE TRIGGER IF NOT EXISTS owners_go_with_image AFTER DELETE ON images BEGIN
    DELETE FROM image_owners WHERE image_id = old.id;
    DELETE FROM own_image_names WHERE image_id = old.id;
    INSERT OR IGNORE INTO image_names
        SELECT name, image_id, at_us FROM own_image_names ORDER BY at_us DESC, owner;
END;
CREATE TABLE IF NOT EXISTS unsaved_directories (host_id TEXT NOT NULL, key TEXT NOT NULL,
    subject_id TEXT NOT NULL, container_id TEXT NOT NULL, state TEXT NOT NULL, PRIMARY KEY
    (host_id, key)) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS attempt_files (container_id TEXT PRIMARY KEY, files TEXT NOT NULL
    DEFAULT '', saved TEXT NOT NULL DEFAULT '', image_id TEXT NOT NULL DEFAULT '', checkpoint_at_us
    INTEGER NOT NULL DEFAULT 0) STRICT, WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS attempt_files_go_with_attempt AFTER DELETE ON job_attempts BEGIN
    DELETE FROM attempt_files WHERE container_id = old.container_id;
END;
CREATE TABLE IF NOT EXISTS attempt_results (container_id TEXT PRIMARY KEY, image_id TEXT NOT NULL)
    STRICT, WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS attempt_results_go_with_attempt AFTER DELETE ON job_attempts BEGIN
    DELETE FROM attempt_results WHERE container_id = old.container_id;
END;
CREATE TABLE IF NOT EXISTS rollback_copies (path TEXT PRIMARY KEY, host_id TEXT NOT NULL, schema
    INTEGER NOT NULL, made_at_us INTEGER NOT NULL, kept_until_us INTEGER NOT NULL, why_released
    TEXT NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS rollback_content (schema INTEGER NOT NULL, name TEXT NOT NULL, PRIMARY
    KEY (schema, name)) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS fences (number INTEGER PRIMARY KEY, container_id TEXT NOT NULL, token
    INTEGER NOT NULL, UNIQUE (container_id, token)) STRICT;
CREATE TABLE IF NOT EXISTS writers (container_id TEXT PRIMARY KEY, host_id TEXT NOT NULL, first_id
    TEXT NOT NULL, function_id TEXT NOT NULL, state TEXT NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS former_host_names (name TEXT PRIMARY KEY, host_id TEXT NOT NULL) STRICT,
    WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS dropped_attempt_files (container_id TEXT PRIMARY KEY, why TEXT NOT NULL,
    at_us INTEGER NOT NULL) STRICT, WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS dropped_files_go_with_attempt AFTER DELETE ON job_attempts BEGIN
    DELETE FROM dropped_attempt_files WHERE container_id = old.container_id;
END;
CREATE TABLE IF NOT EXISTS failed_inputs (call_id TEXT NOT NULL, position INTEGER NOT NULL, payload
    BLOB, blob TEXT, PRIMARY KEY (call_id, position)) STRICT;
CREATE TABLE IF NOT EXISTS rented_machines (id TEXT PRIMARY KEY, content TEXT NOT NULL) STRICT;
CREATE TABLE IF NOT EXISTS volume_writers (container_id TEXT NOT NULL, volume_id TEXT NOT NULL,
    host_id TEXT NOT NULL, title TEXT NOT NULL, state TEXT NOT NULL DEFAULT 'open', fence TEXT NOT
    NULL DEFAULT '', overtaken_at TEXT, PRIMARY KEY (container_id, volume_id)) STRICT, WITHOUT
    ROWID;
CREATE INDEX IF NOT EXISTS volume_writers_by_volume ON volume_writers (volume_id, fence);
CREATE TRIGGER IF NOT EXISTS writers_go_with_volume AFTER DELETE ON objects WHEN old.kind = 'volume' BEGIN
    DELETE FROM volume_writers WHERE volume_id = old.id;
END;
CREATE TABLE IF NOT EXISTS missed_commits (container_id TEXT NOT NULL, volume_id TEXT NOT NULL,
    text TEXT NOT NULL, PRIMARY KEY (container_id, volume_id)) STRICT, WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS missed_commits_go_with_attempt AFTER DELETE ON job_attempts BEGIN
    DELETE FROM missed_commits WHERE container_id = old.container_id;
END;
CREATE TABLE IF NOT EXISTS system_times (container_id TEXT PRIMARY KEY, system_s REAL NOT NULL)
    STRICT;
CREATE TRIGGER IF NOT EXISTS system_time_goes_with_attempt AFTER DELETE ON job_attempts BEGIN
    DELETE FROM system_times WHERE container_id = old.container_id;
END;
CREATE TABLE IF NOT EXISTS sandbox_makers (sandbox_id TEXT NOT NULL, app_id TEXT NOT NULL, position
    INTEGER NOT NULL, PRIMARY KEY (sandbox_id, app_id)) STRICT;
CREATE TRIGGER IF NOT EXISTS makers_go_with_sandbox AFTER UPDATE OF ended_at_us ON sandboxes BEGIN
    DELETE FROM sandbox_makers WHERE sandbox_id = new.id;
END;
CREATE TABLE IF NOT EXISTS gang_last_saves (container_id TEXT PRIMARY KEY, is_recovered INTEGER NOT
    NULL) STRICT, WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS last_save_goes_with_attempt AFTER DELETE ON job_attempts BEGIN
    DELETE FROM gang_last_saves WHERE container_id = old.container_id;
END;
CREATE TABLE IF NOT EXISTS rank_findings (container_id TEXT NOT NULL, finding TEXT NOT NULL,
    PRIMARY KEY (container_id, finding)) STRICT, WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS findings_go_with_attempt AFTER DELETE ON job_attempts BEGIN
    DELETE FROM rank_findings WHERE container_id = old.container_id;
END;
CREATE TABLE IF NOT EXISTS unlimited_versions (volume_id TEXT PRIMARY KEY, version INTEGER NOT
    NULL) STRICT;
