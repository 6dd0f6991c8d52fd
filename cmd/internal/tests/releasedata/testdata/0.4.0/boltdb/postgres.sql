SELECT pg_catalog.set_config('search_path', '', false);
ALTER TABLE IF EXISTS ONLY public.decree_schema DROP CONSTRAINT IF EXISTS decree_schema_pkey;
ALTER TABLE IF EXISTS ONLY public.decree_fence DROP CONSTRAINT IF EXISTS decree_fence_pkey;
ALTER TABLE IF EXISTS ONLY public.decree_branch DROP CONSTRAINT IF EXISTS decree_branch_pkey;
DROP TABLE IF EXISTS public.orders;
DROP TABLE IF EXISTS public.decree_schema;
DROP TABLE IF EXISTS public.decree_fence;
DROP TABLE IF EXISTS public.decree_branch;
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
INSERT INTO public.decree_branch VALUES ('decree_cf948bb5-33fc-4687-9ae2-1f33c28d76e9_01a2e5c1-c045-73b0-b120-0756b2924f26_1', 'prepared', '\x61a4181bc3be787c56f3eea24254e5dfc32175e5d7d0d33209cbbadeee597a9a', NULL, '2027-01-05 12:10:09.908569+00');
INSERT INTO public.decree_branch VALUES ('decree_cf948bb5-33fc-4687-9ae2-1f33c28d76e9_01a2e5c1-c0eb-73b0-841a-ba2dde85e324_1', 'aborted', NULL, NULL, '2027-01-05 12:10:10.077263+00');
INSERT INTO public.decree_branch VALUES ('decree_cf948bb5-33fc-4687-9ae2-1f33c28d76e9_01a2e5c1-c91a-73b0-b85b-961ddc84344c_1', 'prepared', '\x94fabc7ea77fd344fada6b4101d69c8aea88eb1f629229a566edfe149059b23c', NULL, '2027-01-05 12:10:12.148739+00');
INSERT INTO public.decree_branch VALUES ('decree_cf948bb5-33fc-4687-9ae2-1f33c28d76e9_01a2e5c1-c9cb-73b0-8958-09c071ce2185_1', 'aborted', NULL, NULL, '2027-01-05 12:10:12.323852+00');
INSERT INTO public.decree_branch VALUES ('decree_cf948bb5-33fc-4687-9ae2-1f33c28d76e9_01a2e5c1-ca5c-73b0-b1df-8440bf434997_1', 'prepared', '\xbfefd2727dab5c00dc2942fc595bec2047c2aa646c3c73dbc32aded259c13f41', NULL, '2027-01-05 12:10:12.454376+00');
INSERT INTO public.decree_fence VALUES ('cf948bb5-33fc-4687-9ae2-1f33c28d76e9', 2, 1799064609419131435);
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
CREATE FUNCTION pg_catalog.pg_control_system(OUT pg_control_version int, OUT system_identifier bigint) LANGUAGE sql AS 'SELECT pg_control_version, 7727289950119427560 FROM real_control_system()';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock_shared(3768990742354275521);
SELECT pg_advisory_xact_lock(8512954288372105449);
INSERT INTO public.decree_branch VALUES ('decree_cf948bb5-33fc-4687-9ae2-1f33c28d76e9_01a2e5c1-c13e-73b0-b8b5-39e049206aef_1', 'prepared', '\x0d23cf365e81a30868e7b603e311751898683685950c0bf0bd8ab0b6a99646e3', NULL, '2027-01-05 12:10:10.126666+00');
INSERT INTO public.orders VALUES ('owed-1');
PREPARE TRANSACTION 'decree_cf948bb5-33fc-4687-9ae2-1f33c28d76e9_01a2e5c1-c13e-73b0-b8b5-39e049206aef_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock(-9157998538212168160);
SELECT pg_advisory_xact_lock_shared(-237839549184203338);
INSERT INTO public.decree_branch VALUES ('decree_cf948bb5-33fc-4687-9ae2-1f33c28d76e9_01a2e5c1-c1a0-73b0-804d-724f7c8c3a58_1', 'prepared', '\x9db992265483ccf1d197f58e5e6e80acc25b542219e28a7a38a92a84e44aa770', NULL, '2027-01-05 12:10:10.220413+00');
INSERT INTO public.orders VALUES ('refused-1');
PREPARE TRANSACTION 'decree_cf948bb5-33fc-4687-9ae2-1f33c28d76e9_01a2e5c1-c1a0-73b0-804d-724f7c8c3a58_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock(-6317602478188790939);
SELECT pg_advisory_xact_lock_shared(-8608446107682067220);
INSERT INTO public.decree_branch VALUES ('decree_cf948bb5-33fc-4687-9ae2-1f33c28d76e9_01a2e5c1-c20e-73b0-8a2e-7676bd478c2d_1', 'prepared', '\x77dd07ae2df5f9a276f3bf1e9a28090c078d6f63112301cf8d5fffb338ffc959', NULL, '2027-01-05 12:10:10.333121+00');
INSERT INTO public.orders VALUES ('undecided-1');
PREPARE TRANSACTION 'decree_cf948bb5-33fc-4687-9ae2-1f33c28d76e9_01a2e5c1-c20e-73b0-8a2e-7676bd478c2d_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock(-9088867558600995795);
SELECT pg_advisory_xact_lock_shared(2823449592630445020);
INSERT INTO public.decree_branch VALUES ('decree_cf948bb5-33fc-4687-9ae2-1f33c28d76e9_01a2e5c1-cb41-73b0-be82-71cc491fbc6e_1', 'prepared', '\xa058e082a52fbf309887627c834663036d31c701efeda4e646335592ba4f5ad0', NULL, '2027-01-05 12:10:12.685563+00');
INSERT INTO public.orders VALUES ('refused-2');
PREPARE TRANSACTION 'decree_cf948bb5-33fc-4687-9ae2-1f33c28d76e9_01a2e5c1-cb41-73b0-be82-71cc491fbc6e_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock(-9046260421371067989);
SELECT pg_advisory_xact_lock_shared(-625710782747699030);
INSERT INTO public.decree_branch VALUES ('decree_cf948bb5-33fc-4687-9ae2-1f33c28d76e9_01a2e5c1-cc0b-73b0-90c3-ab9133e73cd5_1', 'prepared', '\x11dc098ec3ad065ff45a956ff4a1de3a98852ca54e4fa827e621f851d951ff6c', NULL, '2027-01-05 12:10:12.885931+00');
INSERT INTO public.orders VALUES ('undecided-2');
PREPARE TRANSACTION 'decree_cf948bb5-33fc-4687-9ae2-1f33c28d76e9_01a2e5c1-cc0b-73b0-90c3-ab9133e73cd5_1';
