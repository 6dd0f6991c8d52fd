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
INSERT INTO public.decree_branch VALUES ('decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-7879-7e16-bb33-cd9c3f60e834_1', 'prepared', '\x61a4181bc3be787c56f3eea24254e5dfc32175e5d7d0d33209cbbadeee597a9a', NULL, '2027-01-05 11:58:56.162569+00');
INSERT INTO public.decree_branch VALUES ('decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-7917-7e7c-96b2-2e84d46caca5_1', 'aborted', NULL, NULL, '2027-01-05 11:58:56.316917+00');
INSERT INTO public.decree_branch VALUES ('decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-9307-7d10-9211-2262e9a9af5d_1', 'prepared', '\x94fabc7ea77fd344fada6b4101d69c8aea88eb1f629229a566edfe149059b23c', NULL, '2027-01-05 11:59:02.937418+00');
INSERT INTO public.decree_branch VALUES ('decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-9364-7795-b455-2f7916797ff4_1', 'aborted', NULL, NULL, '2027-01-05 11:59:03.04079+00');
INSERT INTO public.decree_branch VALUES ('decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-93bb-7ae4-b987-87153293b17d_1', 'prepared', '\xbfefd2727dab5c00dc2942fc595bec2047c2aa646c3c73dbc32aded259c13f41', NULL, '2027-01-05 11:59:03.102446+00');
INSERT INTO public.decree_fence VALUES ('1cad4a9f-25af-4350-ba22-bd985188667e', 2, 1799063935912898169);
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
SELECT pg_advisory_xact_lock_shared(2813088773671582422);
SELECT pg_advisory_xact_lock(5618782654494295082);
INSERT INTO public.decree_branch VALUES ('decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-7972-7df0-a3ec-e4b2cf44caad_1', 'prepared', '\x0d23cf365e81a30868e7b603e311751898683685950c0bf0bd8ab0b6a99646e3', NULL, '2027-01-05 11:58:56.374607+00');
INSERT INTO public.orders VALUES ('owed-1');
PREPARE TRANSACTION 'decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-7972-7df0-a3ec-e4b2cf44caad_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock(5735578538392957169);
SELECT pg_advisory_xact_lock_shared(-7729696099763978266);
INSERT INTO public.decree_branch VALUES ('decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-79d4-78d7-8224-81e0093bb25e_1', 'prepared', '\x9db992265483ccf1d197f58e5e6e80acc25b542219e28a7a38a92a84e44aa770', NULL, '2027-01-05 11:58:56.47897+00');
INSERT INTO public.orders VALUES ('refused-1');
PREPARE TRANSACTION 'decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-79d4-78d7-8224-81e0093bb25e_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock(-8507987021890059717);
SELECT pg_advisory_xact_lock_shared(-2965647190774514996);
INSERT INTO public.decree_branch VALUES ('decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-7a4c-72aa-b365-1e935f95da29_1', 'prepared', '\x77dd07ae2df5f9a276f3bf1e9a28090c078d6f63112301cf8d5fffb338ffc959', NULL, '2027-01-05 11:58:56.59812+00');
INSERT INTO public.orders VALUES ('undecided-1');
PREPARE TRANSACTION 'decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-7a4c-72aa-b365-1e935f95da29_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock_shared(-2019991423452493789);
SELECT pg_advisory_xact_lock(-3606826338005349242);
INSERT INTO public.decree_branch VALUES ('decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-9438-7a0e-8375-f70a97f545ac_1', 'prepared', '\xa058e082a52fbf309887627c834663036d31c701efeda4e646335592ba4f5ad0', NULL, '2027-01-05 11:59:03.229529+00');
INSERT INTO public.orders VALUES ('refused-2');
PREPARE TRANSACTION 'decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-9438-7a0e-8375-f70a97f545ac_1';
-- In a new session:
BEGIN;
SELECT pg_advisory_xact_lock(-8596688653245823353);
SELECT pg_advisory_xact_lock_shared(2680715842838561911);
INSERT INTO public.decree_branch VALUES ('decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-94c1-7141-b23b-a7c2bc2b6155_1', 'prepared', '\x11dc098ec3ad065ff45a956ff4a1de3a98852ca54e4fa827e621f851d951ff6c', NULL, '2027-01-05 11:59:03.371872+00');
INSERT INTO public.orders VALUES ('undecided-2');
PREPARE TRANSACTION 'decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-94c1-7141-b23b-a7c2bc2b6155_1';
