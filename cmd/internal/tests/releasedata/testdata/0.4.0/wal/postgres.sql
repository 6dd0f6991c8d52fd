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
INSERT INTO public.decree_branch VALUES ('decree_d062b781-5729-4c6b-abd1-69e1ae17fe3e_01a2e5c2-00e3-73b0-b120-0756b2924f26_1', 'prepared', '\x61a4181bc3be787c56f3eea24254e5dfc32175e5d7d0d33209cbbadeee597a9a', NULL, '2027-01-05 12:10:26.444678+00');
INSERT INTO public.decree_branch VALUES ('decree_d062b781-5729-4c6b-abd1-69e1ae17fe3e_01a2e5c2-0198-73b0-841a-ba2dde85e324_1', 'aborted', NULL, NULL, '2027-01-05 12:10:26.628933+00');
INSERT INTO public.decree_branch VALUES ('decree_d062b781-5729-4c6b-abd1-69e1ae17fe3e_01a2e5c2-0d81-73b0-b85b-961ddc84344c_1', 'prepared', '\x94fabc7ea77fd344fada6b4101d69c8aea88eb1f629229a566edfe149059b23c', NULL, '2027-01-05 12:10:29.64276+00');
INSERT INTO public.decree_branch VALUES ('decree_d062b781-5729-4c6b-abd1-69e1ae17fe3e_01a2e5c2-0e27-73b0-8958-09c071ce2185_1', 'aborted', NULL, NULL, '2027-01-05 12:10:29.829873+00');
INSERT INTO public.decree_branch VALUES ('decree_d062b781-5729-4c6b-abd1-69e1ae17fe3e_01a2e5c2-0eab-73b0-b1df-8440bf434997_1', 'prepared', '\xbfefd2727dab5c00dc2942fc595bec2047c2aa646c3c73dbc32aded259c13f41', NULL, '2027-01-05 12:10:29.939507+00');
INSERT INTO public.decree_fence VALUES ('d062b781-5729-4c6b-abd1-69e1ae17fe3e', 2, 1799064626062645484);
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
SELECT pg_advisory_xact_lock_shared(7336744205663135944);
SELECT pg_advisory_xact_lock(3755826145994965018);
INSERT INTO public.decree_branch VALUES ('decree_d062b781-5729-4c6b-abd1-69e1ae17fe3e_01a2e5c2-0268-73b0-b8b5-39e049206aef_1', 'prepared', '\x0d23cf365e81a30868e7b603e311751898683685950c0bf0bd8ab0b6a99646e3', NULL, '2027-01-05 12:10:26.801998+00');
INSERT INTO public.orders VALUES ('owed-1');
PREPARE TRANSACTION 'decree_d062b781-5729-4c6b-abd1-69e1ae17fe3e_01a2e5c2-0268-73b0-b8b5-39e049206aef_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock_shared(-8052231183568284796);
SELECT pg_advisory_xact_lock(7575564222338445116);
INSERT INTO public.decree_branch VALUES ('decree_d062b781-5729-4c6b-abd1-69e1ae17fe3e_01a2e5c2-039e-73b0-804d-724f7c8c3a58_1', 'prepared', '\x9db992265483ccf1d197f58e5e6e80acc25b542219e28a7a38a92a84e44aa770', NULL, '2027-01-05 12:10:27.111358+00');
INSERT INTO public.orders VALUES ('refused-1');
PREPARE TRANSACTION 'decree_d062b781-5729-4c6b-abd1-69e1ae17fe3e_01a2e5c2-039e-73b0-804d-724f7c8c3a58_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock(8815242830191157098);
SELECT pg_advisory_xact_lock_shared(2359033485860133282);
INSERT INTO public.decree_branch VALUES ('decree_d062b781-5729-4c6b-abd1-69e1ae17fe3e_01a2e5c2-045f-73b0-8a2e-7676bd478c2d_1', 'prepared', '\x77dd07ae2df5f9a276f3bf1e9a28090c078d6f63112301cf8d5fffb338ffc959', NULL, '2027-01-05 12:10:27.308709+00');
INSERT INTO public.orders VALUES ('undecided-1');
PREPARE TRANSACTION 'decree_d062b781-5729-4c6b-abd1-69e1ae17fe3e_01a2e5c2-045f-73b0-8a2e-7676bd478c2d_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock(1514315385358255530);
SELECT pg_advisory_xact_lock_shared(-5194148511898401079);
INSERT INTO public.decree_branch VALUES ('decree_d062b781-5729-4c6b-abd1-69e1ae17fe3e_01a2e5c2-0fa7-73b0-be82-71cc491fbc6e_1', 'prepared', '\xa058e082a52fbf309887627c834663036d31c701efeda4e646335592ba4f5ad0', NULL, '2027-01-05 12:10:30.193212+00');
INSERT INTO public.orders VALUES ('refused-2');
PREPARE TRANSACTION 'decree_d062b781-5729-4c6b-abd1-69e1ae17fe3e_01a2e5c2-0fa7-73b0-be82-71cc491fbc6e_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock_shared(1432499643782127551);
SELECT pg_advisory_xact_lock(-1381629229663306722);
INSERT INTO public.decree_branch VALUES ('decree_d062b781-5729-4c6b-abd1-69e1ae17fe3e_01a2e5c2-108a-73b0-90c3-ab9133e73cd5_1', 'prepared', '\x11dc098ec3ad065ff45a956ff4a1de3a98852ca54e4fa827e621f851d951ff6c', NULL, '2027-01-05 12:10:30.421231+00');
INSERT INTO public.orders VALUES ('undecided-2');
PREPARE TRANSACTION 'decree_d062b781-5729-4c6b-abd1-69e1ae17fe3e_01a2e5c2-108a-73b0-90c3-ab9133e73cd5_1';
