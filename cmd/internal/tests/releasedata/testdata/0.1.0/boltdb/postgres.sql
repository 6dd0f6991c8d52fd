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
INSERT INTO public.decree_branch VALUES ('decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-3666-724b-b046-8a1534cefa77_1', 'prepared', '\x61a4181bc3be787c56f3eea24254e5dfc32175e5d7d0d33209cbbadeee597a9a', NULL, '2027-01-05 11:58:39.241013+00');
INSERT INTO public.decree_branch VALUES ('decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-36f3-7ce8-b3c8-8fcf7b74312d_1', 'aborted', NULL, NULL, '2027-01-05 11:58:39.384198+00');
INSERT INTO public.decree_branch VALUES ('decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-4c5c-7a6f-9ca1-19ccfff8ac14_1', 'prepared', '\x94fabc7ea77fd344fada6b4101d69c8aea88eb1f629229a566edfe149059b23c', NULL, '2027-01-05 11:58:44.853144+00');
INSERT INTO public.decree_branch VALUES ('decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-4cff-75ce-bab4-5e411ea1d36d_1', 'aborted', NULL, NULL, '2027-01-05 11:58:45.024821+00');
INSERT INTO public.decree_branch VALUES ('decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-4d74-71b4-b3d4-d9f539b072c2_1', 'prepared', '\xbfefd2727dab5c00dc2942fc595bec2047c2aa646c3c73dbc32aded259c13f41', NULL, '2027-01-05 11:58:45.115116+00');
INSERT INTO public.decree_fence VALUES ('b85ce170-4f38-49c5-a718-ab0e19349154', 2, 1799063918973951995);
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
SELECT pg_advisory_xact_lock_shared(7216276813972630665);
SELECT pg_advisory_xact_lock(3773002628064520657);
INSERT INTO public.decree_branch VALUES ('decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-3768-7938-90cc-9cace2b974d5_1', 'prepared', '\x0d23cf365e81a30868e7b603e311751898683685950c0bf0bd8ab0b6a99646e3', NULL, '2027-01-05 11:58:39.470595+00');
INSERT INTO public.orders VALUES ('owed-1');
PREPARE TRANSACTION 'decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-3768-7938-90cc-9cace2b974d5_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock_shared(1969027450192047203);
SELECT pg_advisory_xact_lock(-6384912698554534994);
INSERT INTO public.decree_branch VALUES ('decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-37ce-7671-b051-ffc0622c6750_1', 'prepared', '\x9db992265483ccf1d197f58e5e6e80acc25b542219e28a7a38a92a84e44aa770', NULL, '2027-01-05 11:58:39.577361+00');
INSERT INTO public.orders VALUES ('refused-1');
PREPARE TRANSACTION 'decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-37ce-7671-b051-ffc0622c6750_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock_shared(2525055080239039320);
SELECT pg_advisory_xact_lock(-6418461789338182325);
INSERT INTO public.decree_branch VALUES ('decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-3820-7a00-898f-7cdf3c2d65c1_1', 'prepared', '\x77dd07ae2df5f9a276f3bf1e9a28090c078d6f63112301cf8d5fffb338ffc959', NULL, '2027-01-05 11:58:39.651168+00');
INSERT INTO public.orders VALUES ('undecided-1');
PREPARE TRANSACTION 'decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-3820-7a00-898f-7cdf3c2d65c1_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock(-4648657703037150690);
SELECT pg_advisory_xact_lock_shared(-1714884246594205003);
INSERT INTO public.decree_branch VALUES ('decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-4df5-76f5-974b-95bf31e2cd20_1', 'prepared', '\xa058e082a52fbf309887627c834663036d31c701efeda4e646335592ba4f5ad0', NULL, '2027-01-05 11:58:45.2491+00');
INSERT INTO public.orders VALUES ('refused-2');
PREPARE TRANSACTION 'decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-4df5-76f5-974b-95bf31e2cd20_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock(216128076548966515);
SELECT pg_advisory_xact_lock_shared(3200717962234427025);
INSERT INTO public.decree_branch VALUES ('decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-4ef0-7d33-a72f-4031dd8a8f5d_1', 'prepared', '\x11dc098ec3ad065ff45a956ff4a1de3a98852ca54e4fa827e621f851d951ff6c', NULL, '2027-01-05 11:58:45.495081+00');
INSERT INTO public.orders VALUES ('undecided-2');
PREPARE TRANSACTION 'decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-4ef0-7d33-a72f-4031dd8a8f5d_1';
