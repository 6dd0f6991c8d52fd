SELECT pg_catalog.set_config('search_path', '', false);
ALTER TABLE IF EXISTS ONLY public.decree_schema DROP CONSTRAINT IF EXISTS decree_schema_pkey;
ALTER TABLE IF EXISTS ONLY public.decree_fence DROP CONSTRAINT IF EXISTS decree_fence_pkey;
ALTER TABLE IF EXISTS ONLY public.decree_branch DROP CONSTRAINT IF EXISTS decree_branch_pkey;
DROP TABLE IF EXISTS public.orders;
DROP TABLE IF EXISTS public.decree_schema;
DROP TABLE IF EXISTS public.decree_fence;
DROP TABLE IF EXISTS public.decree_branch;
DROP PROCEDURE IF EXISTS public.decree_mark_v1(IN branch text, IN name_lock bigint, IN cluster_id text, IN began bigint, IN place text, IN validated boolean);
CREATE PROCEDURE public.decree_mark_v1(IN branch text, IN name_lock bigint, IN cluster_id text, IN began bigint, IN place text, IN validated boolean)
    LANGUAGE plpgsql
    AS $$BEGIN IF concat((pg_control_system()).system_identifier, '/', current_database()) <> place THEN PERFORM current_setting('this connection does not point at the database that is registered with decree for this participant'); END IF; IF validated THEN IF NOT current_setting('transaction_isolation') = 'serializable' THEN PERFORM current_setting('this decree participant is serializable, so set the isolation level of the block or the connection to serializable'); END IF; IF NOT pg_try_advisory_xact_lock(name_lock # 3144743945293085550) THEN PERFORM current_setting('decree has aborted this branch, or it was already started'); END IF; END IF; INSERT INTO "public".decree_branch (gid, state) SELECT branch, 'prepared' WHERE CASE WHEN (SELECT horizon FROM "public".decree_fence WHERE texteq(cluster, cluster_id)) > began THEN false ELSE pg_try_advisory_xact_lock(name_lock) END ON CONFLICT DO NOTHING; IF NOT FOUND THEN PERFORM current_setting('decree has aborted this branch, or it was already started'); END IF; END$$;
CREATE TABLE public.decree_branch (
    gid text NOT NULL COLLATE pg_catalog."C",
    state text NOT NULL,
    digest bytea,
    reason text,
    created timestamp with time zone DEFAULT now() NOT NULL
);
CREATE TABLE public.decree_fence (
    cluster text NOT NULL COLLATE pg_catalog."C",
    epoch bigint NOT NULL,
    horizon bigint NOT NULL
);
CREATE TABLE public.decree_schema (
    one boolean NOT NULL,
    version integer NOT NULL,
    CONSTRAINT decree_schema_one_check CHECK (one)
);
CREATE TABLE public.orders (
    name character varying(32) NOT NULL
);
INSERT INTO public.decree_branch VALUES ('decree-server-of-74c37855b15e2aa521df53ab47841039', 'note', NULL, NULL, '2027-01-10 01:02:19.919872+00');
INSERT INTO public.decree_branch VALUES ('decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-217a-73b0-b120-0756b2924f26_1', 'prepared', '\x61a4181bc3be787c56f3eea24254e5dfc32175e5d7d0d33209cbbadeee597a9a', NULL, '2027-01-10 01:02:20.055152+00');
INSERT INTO public.decree_branch VALUES ('decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-21d7-73b0-841a-ba2dde85e324_1', 'aborted', NULL, NULL, '2027-01-10 01:02:20.131596+00');
INSERT INTO public.decree_branch VALUES ('decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-26b9-73b0-b85b-961ddc84344c_1', 'prepared', '\x94fabc7ea77fd344fada6b4101d69c8aea88eb1f629229a566edfe149059b23c', NULL, '2027-01-10 01:02:21.386077+00');
INSERT INTO public.decree_branch VALUES ('decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-2700-73b0-8958-09c071ce2185_1', 'aborted', NULL, NULL, '2027-01-10 01:02:21.44886+00');
INSERT INTO public.decree_branch VALUES ('decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-273d-73b0-b1df-8440bf434997_1', 'prepared', '\xbfefd2727dab5c00dc2942fc595bec2047c2aa646c3c73dbc32aded259c13f41', NULL, '2027-01-10 01:02:21.507102+00');
INSERT INTO public.decree_fence VALUES ('dd6f391c-f7de-47c1-bc78-59ab5b029933', 2, 1799456539838661681);
INSERT INTO public.decree_schema VALUES (true, 1);
INSERT INTO public.orders VALUES ('committed-1');
INSERT INTO public.orders VALUES ('committed-2');
INSERT INTO public.orders VALUES ('owed-2');
ALTER TABLE ONLY public.decree_branch
    ADD CONSTRAINT decree_branch_pkey PRIMARY KEY (gid);
ALTER TABLE ONLY public.decree_fence
    ADD CONSTRAINT decree_fence_pkey PRIMARY KEY (cluster);
ALTER TABLE ONLY public.decree_schema
    ADD CONSTRAINT decree_schema_pkey PRIMARY KEY (one);
ALTER FUNCTION pg_catalog.pg_control_system() RENAME TO real_control_system;
CREATE FUNCTION pg_catalog.pg_control_system(OUT pg_control_version int, OUT system_identifier bigint) LANGUAGE sql AS 'SELECT pg_control_version, 7728949545641432057 FROM real_control_system()';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock_shared(-7698237474906413820);
SELECT pg_advisory_xact_lock(8365262534257911551);
INSERT INTO public.decree_branch VALUES ('decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-221d-73b0-b8b5-39e049206aef_1', 'prepared', '\x0d23cf365e81a30868e7b603e311751898683685950c0bf0bd8ab0b6a99646e3', NULL, '2027-01-10 01:02:20.194839+00');
INSERT INTO public.orders VALUES ('owed-1');
PREPARE TRANSACTION 'decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-221d-73b0-b8b5-39e049206aef_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock(4891465758499832238);
SELECT pg_advisory_xact_lock_shared(8416137630934927953);
INSERT INTO public.decree_branch VALUES ('decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-2255-73b0-804d-724f7c8c3a58_1', 'prepared', '\x9db992265483ccf1d197f58e5e6e80acc25b542219e28a7a38a92a84e44aa770', NULL, '2027-01-10 01:02:20.251761+00');
INSERT INTO public.orders VALUES ('refused-1');
PREPARE TRANSACTION 'decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-2255-73b0-804d-724f7c8c3a58_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock_shared(-5615235014131070328);
SELECT pg_advisory_xact_lock(-2874188141321344828);
INSERT INTO public.decree_branch VALUES ('decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-228e-73b0-8a2e-7676bd478c2d_1', 'prepared', '\x77dd07ae2df5f9a276f3bf1e9a28090c078d6f63112301cf8d5fffb338ffc959', NULL, '2027-01-10 01:02:20.308729+00');
INSERT INTO public.orders VALUES ('undecided-1');
PREPARE TRANSACTION 'decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-228e-73b0-8a2e-7676bd478c2d_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock_shared(174655282934264707);
SELECT pg_advisory_xact_lock(3912218644951403140);
INSERT INTO public.decree_branch VALUES ('decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-276f-73b0-be82-71cc491fbc6e_1', 'prepared', '\xa058e082a52fbf309887627c834663036d31c701efeda4e646335592ba4f5ad0', NULL, '2027-01-10 01:02:21.55647+00');
INSERT INTO public.orders VALUES ('refused-2');
PREPARE TRANSACTION 'decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-276f-73b0-be82-71cc491fbc6e_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock(-6799482185651682500);
SELECT pg_advisory_xact_lock_shared(-3151553693770370544);
INSERT INTO public.decree_branch VALUES ('decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-279b-73b0-90c3-ab9133e73cd5_1', 'prepared', '\x11dc098ec3ad065ff45a956ff4a1de3a98852ca54e4fa827e621f851d951ff6c', NULL, '2027-01-10 01:02:21.60298+00');
INSERT INTO public.orders VALUES ('undecided-2');
PREPARE TRANSACTION 'decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-279b-73b0-90c3-ab9133e73cd5_1';
