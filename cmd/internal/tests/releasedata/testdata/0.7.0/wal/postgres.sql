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
INSERT INTO public.decree_branch VALUES ('decree-server-of-341be230e89de1c0e117a5172ae2e141', 'note', NULL, NULL, '2027-01-10 01:02:25.344621+00');
INSERT INTO public.decree_branch VALUES ('decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-3685-73b0-b120-0756b2924f26_1', 'prepared', '\x61a4181bc3be787c56f3eea24254e5dfc32175e5d7d0d33209cbbadeee597a9a', NULL, '2027-01-10 01:02:25.433263+00');
INSERT INTO public.decree_branch VALUES ('decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-36c6-73b0-841a-ba2dde85e324_1', 'aborted', NULL, NULL, '2027-01-10 01:02:25.492738+00');
INSERT INTO public.decree_branch VALUES ('decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-385a-73b0-b85b-961ddc84344c_1', 'prepared', '\x94fabc7ea77fd344fada6b4101d69c8aea88eb1f629229a566edfe149059b23c', NULL, '2027-01-10 01:02:25.88641+00');
INSERT INTO public.decree_branch VALUES ('decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-3891-73b0-8958-09c071ce2185_1', 'aborted', NULL, NULL, '2027-01-10 01:02:25.943396+00');
INSERT INTO public.decree_branch VALUES ('decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-38c6-73b0-b1df-8440bf434997_1', 'prepared', '\xbfefd2727dab5c00dc2942fc595bec2047c2aa646c3c73dbc32aded259c13f41', NULL, '2027-01-10 01:02:25.99449+00');
INSERT INTO public.decree_fence VALUES ('2286c88d-5780-4bd4-8f9a-b4f340022ff5', 2, 1799456545289825163);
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
SELECT pg_advisory_xact_lock(3801840361658881129);
SELECT pg_advisory_xact_lock_shared(-3065709132845011820);
INSERT INTO public.decree_branch VALUES ('decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-3702-73b0-b8b5-39e049206aef_1', 'prepared', '\x0d23cf365e81a30868e7b603e311751898683685950c0bf0bd8ab0b6a99646e3', NULL, '2027-01-10 01:02:25.542197+00');
INSERT INTO public.orders VALUES ('owed-1');
PREPARE TRANSACTION 'decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-3702-73b0-b8b5-39e049206aef_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock_shared(-978002974604781023);
SELECT pg_advisory_xact_lock(-4056736232396398130);
INSERT INTO public.decree_branch VALUES ('decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-372c-73b0-804d-724f7c8c3a58_1', 'prepared', '\x9db992265483ccf1d197f58e5e6e80acc25b542219e28a7a38a92a84e44aa770', NULL, '2027-01-10 01:02:25.58458+00');
INSERT INTO public.orders VALUES ('refused-1');
PREPARE TRANSACTION 'decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-372c-73b0-804d-724f7c8c3a58_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock(3403488944672109327);
SELECT pg_advisory_xact_lock_shared(1226633513106332956);
INSERT INTO public.decree_branch VALUES ('decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-3756-73b0-8a2e-7676bd478c2d_1', 'prepared', '\x77dd07ae2df5f9a276f3bf1e9a28090c078d6f63112301cf8d5fffb338ffc959', NULL, '2027-01-10 01:02:25.626585+00');
INSERT INTO public.orders VALUES ('undecided-1');
PREPARE TRANSACTION 'decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-3756-73b0-8a2e-7676bd478c2d_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock_shared(3639822522646931952);
SELECT pg_advisory_xact_lock(2950926568343949673);
INSERT INTO public.decree_branch VALUES ('decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-38ef-73b0-be82-71cc491fbc6e_1', 'prepared', '\xa058e082a52fbf309887627c834663036d31c701efeda4e646335592ba4f5ad0', NULL, '2027-01-10 01:02:26.03573+00');
INSERT INTO public.orders VALUES ('refused-2');
PREPARE TRANSACTION 'decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-38ef-73b0-be82-71cc491fbc6e_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock(-1026002273430798994);
SELECT pg_advisory_xact_lock_shared(-3659428925936248793);
INSERT INTO public.decree_branch VALUES ('decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-391d-73b0-90c3-ab9133e73cd5_1', 'prepared', '\x11dc098ec3ad065ff45a956ff4a1de3a98852ca54e4fa827e621f851d951ff6c', NULL, '2027-01-10 01:02:26.081507+00');
INSERT INTO public.orders VALUES ('undecided-2');
PREPARE TRANSACTION 'decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-391d-73b0-90c3-ab9133e73cd5_1';
