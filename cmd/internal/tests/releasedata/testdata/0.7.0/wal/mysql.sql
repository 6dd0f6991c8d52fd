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
INSERT INTO `decree_branch` VALUES ('decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-3685-73b0-b120-0756b2924f26_2','prepared',0xE02082943D49DEACF1A4CBFD08A0918CF880A8DCC1F3D0FCB2F9070BFF32AA94,'10 1799542944 decree:5bb08a6a-86a6-4ce4-a944-6566f8aabe59','','2027-01-10 01:02:25.437');
INSERT INTO `decree_branch` VALUES ('decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-36c6-73b0-841a-ba2dde85e324_2','aborted',NULL,'','','2027-01-10 01:02:25.487');
INSERT INTO `decree_branch` VALUES ('decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-385a-73b0-b85b-961ddc84344c_2','prepared',0xE6C237F8143385A68326F2F82A04F23B6111623984FEFD94364190B726DA72A2,'16 1799542944 decree:682fb9f1-71a0-4f24-ad06-24fd94d1ac57','','2027-01-10 01:02:25.890');
INSERT INTO `decree_branch` VALUES ('decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-3891-73b0-8958-09c071ce2185_2','aborted',NULL,'','','2027-01-10 01:02:25.944');
INSERT INTO `decree_branch` VALUES ('decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-38c6-73b0-b1df-8440bf434997_2','prepared',0xB3C4B0941570A85339BC08DCCDC0A5E646A09C8D6A1D996DFE6B3E722DA38EE3,'16 1799542944 decree:682fb9f1-71a0-4f24-ad06-24fd94d1ac57','','2027-01-10 01:02:25.994');
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `decree_fence` (
  `cluster` varchar(48) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `epoch` bigint(20) unsigned NOT NULL,
  `horizon` bigint(20) NOT NULL,
  PRIMARY KEY (`cluster`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci COMMENT='decree: the highest epoch and horizon heard of';
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `decree_fence` VALUES ('2286c88d-5780-4bd4-8f9a-b4f340022ff5',2,1799456545289825163);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `decree_resource` (
  `one` tinyint(4) NOT NULL CHECK (`one` = 1),
  `identity` char(36) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `version` int(11) NOT NULL,
  PRIMARY KEY (`one`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci COMMENT='decree: the name of this database, and the version of these tables';
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `decree_resource` VALUES (1,'75279948-1c37-4cd9-9064-0c1fca3b4ee2',1);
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
XA START '01a2fd1e-3756-73b0-8a2e-7676bd478c2d','decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-3756-73b0-8a2e-7676bd478c2d_2','prepared',0x9F843EC6F762B6F626B19AD17DA43C0A7CB2A86167EF8EFA6385E4A28B8DF5EE,'14 1799542944 decree:2875172a-3198-4d08-9ebc-6781fa4bab3c','','2027-01-10 01:02:25.633');
INSERT INTO `orders` VALUES ('undecided-1');
XA END '01a2fd1e-3756-73b0-8a2e-7676bd478c2d','decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_2',14600174;
XA PREPARE '01a2fd1e-3756-73b0-8a2e-7676bd478c2d','decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_2',14600174;
-- In a new session:
XA START '01a2fd1e-3702-73b0-b8b5-39e049206aef','decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-3702-73b0-b8b5-39e049206aef_2','prepared',0x7285C6DEC182CF19817BE4B01C4D54C319847AFDDAA5B2DD415AB7E659087B7A,'10 1799542944 decree:5bb08a6a-86a6-4ce4-a944-6566f8aabe59','','2027-01-10 01:02:25.543');
INSERT INTO `orders` VALUES ('owed-1');
XA END '01a2fd1e-3702-73b0-b8b5-39e049206aef','decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_2',14600174;
XA PREPARE '01a2fd1e-3702-73b0-b8b5-39e049206aef','decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_2',14600174;
-- In a new session:
XA START '01a2fd1e-372c-73b0-804d-724f7c8c3a58','decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-372c-73b0-804d-724f7c8c3a58_2','prepared',0x0CEBDEA807519D35E514A71FC1FE61990C5402C504BAF7957E4AAC644BA03CB7,'12 1799542944 decree:11e930bc-2596-40ea-af17-f4c68539395c','','2027-01-10 01:02:25.594');
INSERT INTO `orders` VALUES ('refused-1');
XA END '01a2fd1e-372c-73b0-804d-724f7c8c3a58','decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_2',14600174;
XA PREPARE '01a2fd1e-372c-73b0-804d-724f7c8c3a58','decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_2',14600174;
-- In a new session:
XA START '01a2fd1e-38ef-73b0-be82-71cc491fbc6e','decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-38ef-73b0-be82-71cc491fbc6e_2','prepared',0x80800FA6D9E13FF9799028008750B23A6E666AAE9C484C412338025621401F07,'18 1799542944 decree:819567ba-ef25-4eed-ab67-46e5086edb20','','2027-01-10 01:02:26.039');
INSERT INTO `orders` VALUES ('refused-2');
XA END '01a2fd1e-38ef-73b0-be82-71cc491fbc6e','decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_2',14600174;
XA PREPARE '01a2fd1e-38ef-73b0-be82-71cc491fbc6e','decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_2',14600174;
-- In a new session:
XA START '01a2fd1e-391d-73b0-90c3-ab9133e73cd5','decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_01a2fd1e-391d-73b0-90c3-ab9133e73cd5_2','prepared',0xF075B57D3FEC80C70D3B37D7F2A134891E8AB1592350D8C03894EF25FC6CEC46,'20 1799542944 decree:be9885ae-6fe2-4a78-8ba3-e663cdb8cf29','','2027-01-10 01:02:26.086');
INSERT INTO `orders` VALUES ('undecided-2');
XA END '01a2fd1e-391d-73b0-90c3-ab9133e73cd5','decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_2',14600174;
XA PREPARE '01a2fd1e-391d-73b0-90c3-ab9133e73cd5','decree_2286c88d-5780-4bd4-8f9a-b4f340022ff5_2',14600174;
