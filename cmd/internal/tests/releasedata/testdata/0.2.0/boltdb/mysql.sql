/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `decree_branch` (
  `gid` varchar(128) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `state` varchar(8) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `digest` binary(32) DEFAULT NULL,
  `owner` varchar(96) CHARACTER SET ascii COLLATE ascii_bin NOT NULL DEFAULT '',
  `reason` varchar(512) NOT NULL DEFAULT '',
  `created` timestamp(3) NOT NULL DEFAULT current_timestamp(3),
  PRIMARY KEY (`gid`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci COMMENT='decree: what became of each branch';
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `decree_branch` VALUES ('decree_a6425b82-b10e-4df2-bab0-e7031017153e_01a2e5b8-afe2-73b0-b120-0756b2924f26_2','prepared',0xE02082943D49DEACF1A4CBFD08A0918CF880A8DCC1F3D0FCB2F9070BFF32AA94,'9 1799150413 decree:4d6c3bd6-ee03-4448-a23b-1cfad6304639','','2027-01-05 12:00:15.877');
INSERT INTO `decree_branch` VALUES ('decree_a6425b82-b10e-4df2-bab0-e7031017153e_01a2e5b8-b089-73b0-841a-ba2dde85e324_2','aborted',NULL,'','','2027-01-05 12:00:16.040');
INSERT INTO `decree_branch` VALUES ('decree_a6425b82-b10e-4df2-bab0-e7031017153e_01a2e5b8-d449-73b0-b85b-961ddc84344c_2','prepared',0xE6C237F8143385A68326F2F82A04F23B6111623984FEFD94364190B726DA72A2,'16 1799150413 decree:e51698b1-3365-437d-b470-fe39869fd1d5','','2027-01-05 12:00:25.208');
INSERT INTO `decree_branch` VALUES ('decree_a6425b82-b10e-4df2-bab0-e7031017153e_01a2e5b8-d4f2-73b0-8958-09c071ce2185_2','aborted',NULL,'','','2027-01-05 12:00:25.394');
INSERT INTO `decree_branch` VALUES ('decree_a6425b82-b10e-4df2-bab0-e7031017153e_01a2e5b8-d58f-73b0-b1df-8440bf434997_2','prepared',0xB3C4B0941570A85339BC08DCCDC0A5E646A09C8D6A1D996DFE6B3E722DA38EE3,'17 1799150413 decree:127ebee3-e028-435e-85e7-60b8cc9d17ff','','2027-01-05 12:00:25.509');
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `decree_fence` (
  `cluster` varchar(48) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `epoch` bigint(20) unsigned NOT NULL,
  `horizon` bigint(20) NOT NULL,
  PRIMARY KEY (`cluster`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci COMMENT='decree: the highest epoch and horizon heard of';
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `decree_fence` VALUES ('a6425b82-b10e-4df2-bab0-e7031017153e',2,1799064015285559873);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `decree_resource` (
  `one` tinyint(4) NOT NULL CHECK (`one` = 1),
  `identity` char(36) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `version` int(11) NOT NULL,
  PRIMARY KEY (`one`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci COMMENT='decree: the name of this database, and the version of these tables';
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `decree_resource` VALUES (1,'0a29412c-6265-4162-9903-e2ded537b755',1);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `orders` (
  `name` varchar(32) NOT NULL
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `orders` VALUES ('committed-1');
INSERT INTO `orders` VALUES ('committed-2');
INSERT INTO `orders` VALUES ('owed-2');
-- In a new session:
XA START '01a2e5b8-b285-73b0-8a2e-7676bd478c2d','decree_a6425b82-b10e-4df2-bab0-e7031017153e_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_a6425b82-b10e-4df2-bab0-e7031017153e_01a2e5b8-b285-73b0-8a2e-7676bd478c2d_2','prepared',0x9F843EC6F762B6F626B19AD17DA43C0A7CB2A86167EF8EFA6385E4A28B8DF5EE,'14 1799150413 decree:5471acdb-ff74-4237-84b0-30a9cb49e1cd','','2027-01-05 12:00:16.548');
INSERT INTO `orders` VALUES ('undecided-1');
XA END '01a2e5b8-b285-73b0-8a2e-7676bd478c2d','decree_a6425b82-b10e-4df2-bab0-e7031017153e_2',14600174;
XA PREPARE '01a2e5b8-b285-73b0-8a2e-7676bd478c2d','decree_a6425b82-b10e-4df2-bab0-e7031017153e_2',14600174;
-- In a new session:
XA START '01a2e5b8-b0ee-73b0-b8b5-39e049206aef','decree_a6425b82-b10e-4df2-bab0-e7031017153e_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_a6425b82-b10e-4df2-bab0-e7031017153e_01a2e5b8-b0ee-73b0-b8b5-39e049206aef_2','prepared',0x7285C6DEC182CF19817BE4B01C4D54C319847AFDDAA5B2DD415AB7E659087B7A,'9 1799150413 decree:4d6c3bd6-ee03-4448-a23b-1cfad6304639','','2027-01-05 12:00:16.126');
INSERT INTO `orders` VALUES ('owed-1');
XA END '01a2e5b8-b0ee-73b0-b8b5-39e049206aef','decree_a6425b82-b10e-4df2-bab0-e7031017153e_2',14600174;
XA PREPARE '01a2e5b8-b0ee-73b0-b8b5-39e049206aef','decree_a6425b82-b10e-4df2-bab0-e7031017153e_2',14600174;
-- In a new session:
XA START '01a2e5b8-d63d-73b0-be82-71cc491fbc6e','decree_a6425b82-b10e-4df2-bab0-e7031017153e_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_a6425b82-b10e-4df2-bab0-e7031017153e_01a2e5b8-d63d-73b0-be82-71cc491fbc6e_2','prepared',0x80800FA6D9E13FF9799028008750B23A6E666AAE9C484C412338025621401F07,'19 1799150413 decree:b50148d7-9d3b-4b1b-a576-8d0960f11400','','2027-01-05 12:00:25.711');
INSERT INTO `orders` VALUES ('refused-2');
XA END '01a2e5b8-d63d-73b0-be82-71cc491fbc6e','decree_a6425b82-b10e-4df2-bab0-e7031017153e_2',14600174;
XA PREPARE '01a2e5b8-d63d-73b0-be82-71cc491fbc6e','decree_a6425b82-b10e-4df2-bab0-e7031017153e_2',14600174;
-- In a new session:
XA START '01a2e5b8-b1a5-73b0-804d-724f7c8c3a58','decree_a6425b82-b10e-4df2-bab0-e7031017153e_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_a6425b82-b10e-4df2-bab0-e7031017153e_01a2e5b8-b1a5-73b0-804d-724f7c8c3a58_2','prepared',0x0CEBDEA807519D35E514A71FC1FE61990C5402C504BAF7957E4AAC644BA03CB7,'12 1799150413 decree:85341d60-e2a9-449a-9f83-eaea15cac288','','2027-01-05 12:00:16.315');
INSERT INTO `orders` VALUES ('refused-1');
XA END '01a2e5b8-b1a5-73b0-804d-724f7c8c3a58','decree_a6425b82-b10e-4df2-bab0-e7031017153e_2',14600174;
XA PREPARE '01a2e5b8-b1a5-73b0-804d-724f7c8c3a58','decree_a6425b82-b10e-4df2-bab0-e7031017153e_2',14600174;
-- In a new session:
XA START '01a2e5b8-d6fb-73b0-90c3-ab9133e73cd5','decree_a6425b82-b10e-4df2-bab0-e7031017153e_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_a6425b82-b10e-4df2-bab0-e7031017153e_01a2e5b8-d6fb-73b0-90c3-ab9133e73cd5_2','prepared',0xF075B57D3FEC80C70D3B37D7F2A134891E8AB1592350D8C03894EF25FC6CEC46,'21 1799150413 decree:6a6c7575-496a-45d6-81c1-1edb96b21c40','','2027-01-05 12:00:25.878');
INSERT INTO `orders` VALUES ('undecided-2');
XA END '01a2e5b8-d6fb-73b0-90c3-ab9133e73cd5','decree_a6425b82-b10e-4df2-bab0-e7031017153e_2',14600174;
XA PREPARE '01a2e5b8-d6fb-73b0-90c3-ab9133e73cd5','decree_a6425b82-b10e-4df2-bab0-e7031017153e_2',14600174;
