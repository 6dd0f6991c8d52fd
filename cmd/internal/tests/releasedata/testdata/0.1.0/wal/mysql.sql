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
INSERT INTO `decree_branch` VALUES ('decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-7879-7e16-bb33-cd9c3f60e834_2','prepared',0xE02082943D49DEACF1A4CBFD08A0918CF880A8DCC1F3D0FCB2F9070BFF32AA94,'9 1799150334 decree:34fcdba5-67e3-4eed-bcd1-9ed809442a93','','2027-01-05 11:58:56.176');
INSERT INTO `decree_branch` VALUES ('decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-7917-7e7c-96b2-2e84d46caca5_2','aborted',NULL,'','','2027-01-05 11:58:56.299');
INSERT INTO `decree_branch` VALUES ('decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-9307-7d10-9211-2262e9a9af5d_2','prepared',0xE6C237F8143385A68326F2F82A04F23B6111623984FEFD94364190B726DA72A2,'15 1799150334 decree:6454b350-4e53-458d-8608-201ad1e3795f','','2027-01-05 11:59:02.938');
INSERT INTO `decree_branch` VALUES ('decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-9364-7795-b455-2f7916797ff4_2','aborted',NULL,'','','2027-01-05 11:59:03.037');
INSERT INTO `decree_branch` VALUES ('decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-93bb-7ae4-b987-87153293b17d_2','prepared',0xB3C4B0941570A85339BC08DCCDC0A5E646A09C8D6A1D996DFE6B3E722DA38EE3,'15 1799150334 decree:6454b350-4e53-458d-8608-201ad1e3795f','','2027-01-05 11:59:03.101');
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `decree_fence` (
  `cluster` varchar(48) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `epoch` bigint(20) unsigned NOT NULL,
  `horizon` bigint(20) NOT NULL,
  PRIMARY KEY (`cluster`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci COMMENT='decree: the highest epoch and horizon heard of';
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `decree_fence` VALUES ('1cad4a9f-25af-4350-ba22-bd985188667e',2,1799063935912898169);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `decree_resource` (
  `one` tinyint(4) NOT NULL CHECK (`one` = 1),
  `identity` char(36) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `version` int(11) NOT NULL,
  PRIMARY KEY (`one`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci COMMENT='decree: the name of this database, and the version of these tables';
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `decree_resource` VALUES (1,'6a98bfcf-95b7-4fd3-84fa-9470c6568a03',1);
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
XA START '01a2e5b7-79d4-78d7-8224-81e0093bb25e','decree_1cad4a9f-25af-4350-ba22-bd985188667e_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-79d4-78d7-8224-81e0093bb25e_2','prepared',0x0CEBDEA807519D35E514A71FC1FE61990C5402C504BAF7957E4AAC644BA03CB7,'11 1799150334 decree:24ec9603-ef0e-4b2c-bb49-a613e1c8be49','','2027-01-05 11:58:56.481');
INSERT INTO `orders` VALUES ('refused-1');
XA END '01a2e5b7-79d4-78d7-8224-81e0093bb25e','decree_1cad4a9f-25af-4350-ba22-bd985188667e_2',14600174;
XA PREPARE '01a2e5b7-79d4-78d7-8224-81e0093bb25e','decree_1cad4a9f-25af-4350-ba22-bd985188667e_2',14600174;
-- In a new session:
XA START '01a2e5b7-7972-7df0-a3ec-e4b2cf44caad','decree_1cad4a9f-25af-4350-ba22-bd985188667e_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-7972-7df0-a3ec-e4b2cf44caad_2','prepared',0x7285C6DEC182CF19817BE4B01C4D54C319847AFDDAA5B2DD415AB7E659087B7A,'9 1799150334 decree:34fcdba5-67e3-4eed-bcd1-9ed809442a93','','2027-01-05 11:58:56.379');
INSERT INTO `orders` VALUES ('owed-1');
XA END '01a2e5b7-7972-7df0-a3ec-e4b2cf44caad','decree_1cad4a9f-25af-4350-ba22-bd985188667e_2',14600174;
XA PREPARE '01a2e5b7-7972-7df0-a3ec-e4b2cf44caad','decree_1cad4a9f-25af-4350-ba22-bd985188667e_2',14600174;
-- In a new session:
XA START '01a2e5b7-94c1-7141-b23b-a7c2bc2b6155','decree_1cad4a9f-25af-4350-ba22-bd985188667e_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-94c1-7141-b23b-a7c2bc2b6155_2','prepared',0xF075B57D3FEC80C70D3B37D7F2A134891E8AB1592350D8C03894EF25FC6CEC46,'19 1799150334 decree:362571e5-a208-49aa-9715-4a57e52e5243','','2027-01-05 11:59:03.375');
INSERT INTO `orders` VALUES ('undecided-2');
XA END '01a2e5b7-94c1-7141-b23b-a7c2bc2b6155','decree_1cad4a9f-25af-4350-ba22-bd985188667e_2',14600174;
XA PREPARE '01a2e5b7-94c1-7141-b23b-a7c2bc2b6155','decree_1cad4a9f-25af-4350-ba22-bd985188667e_2',14600174;
-- In a new session:
XA START '01a2e5b7-7a4c-72aa-b365-1e935f95da29','decree_1cad4a9f-25af-4350-ba22-bd985188667e_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-7a4c-72aa-b365-1e935f95da29_2','prepared',0x9F843EC6F762B6F626B19AD17DA43C0A7CB2A86167EF8EFA6385E4A28B8DF5EE,'13 1799150334 decree:0f7b7007-2f10-43f3-ad48-a5fd88f9e70f','','2027-01-05 11:58:56.605');
INSERT INTO `orders` VALUES ('undecided-1');
XA END '01a2e5b7-7a4c-72aa-b365-1e935f95da29','decree_1cad4a9f-25af-4350-ba22-bd985188667e_2',14600174;
XA PREPARE '01a2e5b7-7a4c-72aa-b365-1e935f95da29','decree_1cad4a9f-25af-4350-ba22-bd985188667e_2',14600174;
-- In a new session:
XA START '01a2e5b7-9438-7a0e-8375-f70a97f545ac','decree_1cad4a9f-25af-4350-ba22-bd985188667e_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_1cad4a9f-25af-4350-ba22-bd985188667e_01a2e5b7-9438-7a0e-8375-f70a97f545ac_2','prepared',0x80800FA6D9E13FF9799028008750B23A6E666AAE9C484C412338025621401F07,'17 1799150334 decree:a543408b-e882-4f10-85d0-7af8c1a38dfa','','2027-01-05 11:59:03.233');
INSERT INTO `orders` VALUES ('refused-2');
XA END '01a2e5b7-9438-7a0e-8375-f70a97f545ac','decree_1cad4a9f-25af-4350-ba22-bd985188667e_2',14600174;
XA PREPARE '01a2e5b7-9438-7a0e-8375-f70a97f545ac','decree_1cad4a9f-25af-4350-ba22-bd985188667e_2',14600174;
