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
INSERT INTO `decree_branch` VALUES ('decree_c601b187-0c93-4269-91e3-95d26ae29da5_01a2e5b9-05f8-73b0-b120-0756b2924f26_2','prepared',0xE02082943D49DEACF1A4CBFD08A0918CF880A8DCC1F3D0FCB2F9070BFF32AA94,'9 1799150436 decree:c0d1013f-90f0-4d7d-b8b7-071390af9d5b','','2027-01-05 12:00:37.900');
INSERT INTO `decree_branch` VALUES ('decree_c601b187-0c93-4269-91e3-95d26ae29da5_01a2e5b9-0682-73b0-841a-ba2dde85e324_2','aborted',NULL,'','','2027-01-05 12:00:38.066');
INSERT INTO `decree_branch` VALUES ('decree_c601b187-0c93-4269-91e3-95d26ae29da5_01a2e5b9-29f1-73b0-b85b-961ddc84344c_2','prepared',0xE6C237F8143385A68326F2F82A04F23B6111623984FEFD94364190B726DA72A2,'17 1799150436 decree:7539a131-0c65-413e-9d3f-fb76f05187d3','','2027-01-05 12:00:47.125');
INSERT INTO `decree_branch` VALUES ('decree_c601b187-0c93-4269-91e3-95d26ae29da5_01a2e5b9-2a6d-73b0-8958-09c071ce2185_2','aborted',NULL,'','','2027-01-05 12:00:47.241');
INSERT INTO `decree_branch` VALUES ('decree_c601b187-0c93-4269-91e3-95d26ae29da5_01a2e5b9-2b14-73b0-b1df-8440bf434997_2','prepared',0xB3C4B0941570A85339BC08DCCDC0A5E646A09C8D6A1D996DFE6B3E722DA38EE3,'17 1799150436 decree:7539a131-0c65-413e-9d3f-fb76f05187d3','','2027-01-05 12:00:47.389');
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `decree_fence` (
  `cluster` varchar(48) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `epoch` bigint(20) unsigned NOT NULL,
  `horizon` bigint(20) NOT NULL,
  PRIMARY KEY (`cluster`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci COMMENT='decree: the highest epoch and horizon heard of';
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `decree_fence` VALUES ('c601b187-0c93-4269-91e3-95d26ae29da5',2,1799064037629384837);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `decree_resource` (
  `one` tinyint(4) NOT NULL CHECK (`one` = 1),
  `identity` char(36) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `version` int(11) NOT NULL,
  PRIMARY KEY (`one`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci COMMENT='decree: the name of this database, and the version of these tables';
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `decree_resource` VALUES (1,'8b9b31f9-d6d0-48a4-888f-ac3d3272b025',1);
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
XA START '01a2e5b9-2c97-73b0-90c3-ab9133e73cd5','decree_c601b187-0c93-4269-91e3-95d26ae29da5_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_c601b187-0c93-4269-91e3-95d26ae29da5_01a2e5b9-2c97-73b0-90c3-ab9133e73cd5_2','prepared',0xF075B57D3FEC80C70D3B37D7F2A134891E8AB1592350D8C03894EF25FC6CEC46,'21 1799150436 decree:5ad743aa-4466-41b6-9833-fe211f38d3a1','','2027-01-05 12:00:47.798');
INSERT INTO `orders` VALUES ('undecided-2');
XA END '01a2e5b9-2c97-73b0-90c3-ab9133e73cd5','decree_c601b187-0c93-4269-91e3-95d26ae29da5_2',14600174;
XA PREPARE '01a2e5b9-2c97-73b0-90c3-ab9133e73cd5','decree_c601b187-0c93-4269-91e3-95d26ae29da5_2',14600174;
-- In a new session:
XA START '01a2e5b9-084e-73b0-8a2e-7676bd478c2d','decree_c601b187-0c93-4269-91e3-95d26ae29da5_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_c601b187-0c93-4269-91e3-95d26ae29da5_01a2e5b9-084e-73b0-8a2e-7676bd478c2d_2','prepared',0x9F843EC6F762B6F626B19AD17DA43C0A7CB2A86167EF8EFA6385E4A28B8DF5EE,'15 1799150436 decree:3f25518e-76f0-4631-a209-04e0d8b1ba50','','2027-01-05 12:00:38.506');
INSERT INTO `orders` VALUES ('undecided-1');
XA END '01a2e5b9-084e-73b0-8a2e-7676bd478c2d','decree_c601b187-0c93-4269-91e3-95d26ae29da5_2',14600174;
XA PREPARE '01a2e5b9-084e-73b0-8a2e-7676bd478c2d','decree_c601b187-0c93-4269-91e3-95d26ae29da5_2',14600174;
-- In a new session:
XA START '01a2e5b9-2beb-73b0-be82-71cc491fbc6e','decree_c601b187-0c93-4269-91e3-95d26ae29da5_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_c601b187-0c93-4269-91e3-95d26ae29da5_01a2e5b9-2beb-73b0-be82-71cc491fbc6e_2','prepared',0x80800FA6D9E13FF9799028008750B23A6E666AAE9C484C412338025621401F07,'19 1799150436 decree:5aeff4bd-3487-4fd4-8a46-63596c06c2e9','','2027-01-05 12:00:47.621');
INSERT INTO `orders` VALUES ('refused-2');
XA END '01a2e5b9-2beb-73b0-be82-71cc491fbc6e','decree_c601b187-0c93-4269-91e3-95d26ae29da5_2',14600174;
XA PREPARE '01a2e5b9-2beb-73b0-be82-71cc491fbc6e','decree_c601b187-0c93-4269-91e3-95d26ae29da5_2',14600174;
-- In a new session:
XA START '01a2e5b9-07ca-73b0-804d-724f7c8c3a58','decree_c601b187-0c93-4269-91e3-95d26ae29da5_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_c601b187-0c93-4269-91e3-95d26ae29da5_01a2e5b9-07ca-73b0-804d-724f7c8c3a58_2','prepared',0x0CEBDEA807519D35E514A71FC1FE61990C5402C504BAF7957E4AAC644BA03CB7,'13 1799150436 decree:42f91dab-374f-4fe4-870a-866ba26e2535','','2027-01-05 12:00:38.369');
INSERT INTO `orders` VALUES ('refused-1');
XA END '01a2e5b9-07ca-73b0-804d-724f7c8c3a58','decree_c601b187-0c93-4269-91e3-95d26ae29da5_2',14600174;
XA PREPARE '01a2e5b9-07ca-73b0-804d-724f7c8c3a58','decree_c601b187-0c93-4269-91e3-95d26ae29da5_2',14600174;
-- In a new session:
XA START '01a2e5b9-0704-73b0-b8b5-39e049206aef','decree_c601b187-0c93-4269-91e3-95d26ae29da5_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_c601b187-0c93-4269-91e3-95d26ae29da5_01a2e5b9-0704-73b0-b8b5-39e049206aef_2','prepared',0x7285C6DEC182CF19817BE4B01C4D54C319847AFDDAA5B2DD415AB7E659087B7A,'11 1799150436 decree:3a72959b-3cc9-48c2-9bc6-2aaa4e4fa8fb','','2027-01-05 12:00:38.179');
INSERT INTO `orders` VALUES ('owed-1');
XA END '01a2e5b9-0704-73b0-b8b5-39e049206aef','decree_c601b187-0c93-4269-91e3-95d26ae29da5_2',14600174;
XA PREPARE '01a2e5b9-0704-73b0-b8b5-39e049206aef','decree_c601b187-0c93-4269-91e3-95d26ae29da5_2',14600174;
