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
INSERT INTO `decree_branch` VALUES ('decree_23f338c3-1114-45bc-b454-cd01169e34a7_01a2e5c8-7b5c-73b0-b120-0756b2924f26_2','prepared',0xE02082943D49DEACF1A4CBFD08A0918CF880A8DCC1F3D0FCB2F9070BFF32AA94,'10 1799151449 decree:acb47753-8bcc-456c-9a4a-979e360643dc','','2027-01-05 12:17:31.009');
INSERT INTO `decree_branch` VALUES ('decree_23f338c3-1114-45bc-b454-cd01169e34a7_01a2e5c8-7bc9-73b0-841a-ba2dde85e324_2','aborted',NULL,'','','2027-01-05 12:17:31.105');
INSERT INTO `decree_branch` VALUES ('decree_23f338c3-1114-45bc-b454-cd01169e34a7_01a2e5c8-806e-73b0-b85b-961ddc84344c_2','prepared',0xE6C237F8143385A68326F2F82A04F23B6111623984FEFD94364190B726DA72A2,'16 1799151449 decree:83dc88d9-5c3f-4c89-96da-60efcaa3052f','','2027-01-05 12:17:32.299');
INSERT INTO `decree_branch` VALUES ('decree_23f338c3-1114-45bc-b454-cd01169e34a7_01a2e5c8-80de-73b0-8958-09c071ce2185_2','aborted',NULL,'','','2027-01-05 12:17:32.433');
INSERT INTO `decree_branch` VALUES ('decree_23f338c3-1114-45bc-b454-cd01169e34a7_01a2e5c8-8150-73b0-b1df-8440bf434997_2','prepared',0xB3C4B0941570A85339BC08DCCDC0A5E646A09C8D6A1D996DFE6B3E722DA38EE3,'16 1799151449 decree:83dc88d9-5c3f-4c89-96da-60efcaa3052f','','2027-01-05 12:17:32.514');
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `decree_fence` (
  `cluster` varchar(48) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `epoch` bigint(20) unsigned NOT NULL,
  `horizon` bigint(20) NOT NULL,
  PRIMARY KEY (`cluster`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci COMMENT='decree: the highest epoch and horizon heard of';
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `decree_fence` VALUES ('23f338c3-1114-45bc-b454-cd01169e34a7',2,1799065050731041566);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `decree_resource` (
  `one` tinyint(4) NOT NULL CHECK (`one` = 1),
  `identity` char(36) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `version` int(11) NOT NULL,
  PRIMARY KEY (`one`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci COMMENT='decree: the name of this database, and the version of these tables';
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `decree_resource` VALUES (1,'c0cf5b0b-8133-4ee3-9d93-2ad524db5445',1);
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
XA START '01a2e5c8-7c6f-73b0-804d-724f7c8c3a58','decree_23f338c3-1114-45bc-b454-cd01169e34a7_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_23f338c3-1114-45bc-b454-cd01169e34a7_01a2e5c8-7c6f-73b0-804d-724f7c8c3a58_2','prepared',0x0CEBDEA807519D35E514A71FC1FE61990C5402C504BAF7957E4AAC644BA03CB7,'12 1799151449 decree:49155cff-7e05-4c22-b76b-cbb46bdb7c1a','','2027-01-05 12:17:31.271');
INSERT INTO `orders` VALUES ('refused-1');
XA END '01a2e5c8-7c6f-73b0-804d-724f7c8c3a58','decree_23f338c3-1114-45bc-b454-cd01169e34a7_2',14600174;
XA PREPARE '01a2e5c8-7c6f-73b0-804d-724f7c8c3a58','decree_23f338c3-1114-45bc-b454-cd01169e34a7_2',14600174;
-- In a new session:
XA START '01a2e5c8-7c1a-73b0-b8b5-39e049206aef','decree_23f338c3-1114-45bc-b454-cd01169e34a7_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_23f338c3-1114-45bc-b454-cd01169e34a7_01a2e5c8-7c1a-73b0-b8b5-39e049206aef_2','prepared',0x7285C6DEC182CF19817BE4B01C4D54C319847AFDDAA5B2DD415AB7E659087B7A,'10 1799151449 decree:acb47753-8bcc-456c-9a4a-979e360643dc','','2027-01-05 12:17:31.179');
INSERT INTO `orders` VALUES ('owed-1');
XA END '01a2e5c8-7c1a-73b0-b8b5-39e049206aef','decree_23f338c3-1114-45bc-b454-cd01169e34a7_2',14600174;
XA PREPARE '01a2e5c8-7c1a-73b0-b8b5-39e049206aef','decree_23f338c3-1114-45bc-b454-cd01169e34a7_2',14600174;
-- In a new session:
XA START '01a2e5c8-8187-73b0-be82-71cc491fbc6e','decree_23f338c3-1114-45bc-b454-cd01169e34a7_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_23f338c3-1114-45bc-b454-cd01169e34a7_01a2e5c8-8187-73b0-be82-71cc491fbc6e_2','prepared',0x80800FA6D9E13FF9799028008750B23A6E666AAE9C484C412338025621401F07,'18 1799151449 decree:0163da40-8893-4e45-b45e-ce3c19568fc4','','2027-01-05 12:17:32.580');
INSERT INTO `orders` VALUES ('refused-2');
XA END '01a2e5c8-8187-73b0-be82-71cc491fbc6e','decree_23f338c3-1114-45bc-b454-cd01169e34a7_2',14600174;
XA PREPARE '01a2e5c8-8187-73b0-be82-71cc491fbc6e','decree_23f338c3-1114-45bc-b454-cd01169e34a7_2',14600174;
-- In a new session:
XA START '01a2e5c8-81bf-73b0-90c3-ab9133e73cd5','decree_23f338c3-1114-45bc-b454-cd01169e34a7_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_23f338c3-1114-45bc-b454-cd01169e34a7_01a2e5c8-81bf-73b0-90c3-ab9133e73cd5_2','prepared',0xF075B57D3FEC80C70D3B37D7F2A134891E8AB1592350D8C03894EF25FC6CEC46,'20 1799151449 decree:0befc7b9-2e5a-4e40-92eb-991b75b57f4f','','2027-01-05 12:17:32.636');
INSERT INTO `orders` VALUES ('undecided-2');
XA END '01a2e5c8-81bf-73b0-90c3-ab9133e73cd5','decree_23f338c3-1114-45bc-b454-cd01169e34a7_2',14600174;
XA PREPARE '01a2e5c8-81bf-73b0-90c3-ab9133e73cd5','decree_23f338c3-1114-45bc-b454-cd01169e34a7_2',14600174;
-- In a new session:
XA START '01a2e5c8-7cb7-73b0-8a2e-7676bd478c2d','decree_23f338c3-1114-45bc-b454-cd01169e34a7_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_23f338c3-1114-45bc-b454-cd01169e34a7_01a2e5c8-7cb7-73b0-8a2e-7676bd478c2d_2','prepared',0x9F843EC6F762B6F626B19AD17DA43C0A7CB2A86167EF8EFA6385E4A28B8DF5EE,'14 1799151449 decree:867fe63e-26b2-463e-876d-f1f92bd074c9','','2027-01-05 12:17:31.353');
INSERT INTO `orders` VALUES ('undecided-1');
XA END '01a2e5c8-7cb7-73b0-8a2e-7676bd478c2d','decree_23f338c3-1114-45bc-b454-cd01169e34a7_2',14600174;
XA PREPARE '01a2e5c8-7cb7-73b0-8a2e-7676bd478c2d','decree_23f338c3-1114-45bc-b454-cd01169e34a7_2',14600174;
