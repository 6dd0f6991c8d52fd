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
INSERT INTO `decree_branch` VALUES ('decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_01a2fd18-02b8-73b0-b120-0756b2924f26_2','prepared',0xE02082943D49DEACF1A4CBFD08A0918CF880A8DCC1F3D0FCB2F9070BFF32AA94,'10 1799542537 decree:3c6ac7e6-f5fd-4949-9df2-34cc990827ec','','2027-01-10 00:55:38.994');
INSERT INTO `decree_branch` VALUES ('decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_01a2fd18-033b-73b0-841a-ba2dde85e324_2','aborted',NULL,'','','2027-01-10 00:55:39.103');
INSERT INTO `decree_branch` VALUES ('decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_01a2fd18-074c-73b0-b85b-961ddc84344c_2','prepared',0xE6C237F8143385A68326F2F82A04F23B6111623984FEFD94364190B726DA72A2,'16 1799542537 decree:a30c580a-6b61-4158-9748-4fb2047ccd85','','2027-01-10 00:55:40.159');
INSERT INTO `decree_branch` VALUES ('decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_01a2fd18-07ce-73b0-8958-09c071ce2185_2','aborted',NULL,'','','2027-01-10 00:55:40.269');
INSERT INTO `decree_branch` VALUES ('decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_01a2fd18-0823-73b0-b1df-8440bf434997_2','prepared',0xB3C4B0941570A85339BC08DCCDC0A5E646A09C8D6A1D996DFE6B3E722DA38EE3,'16 1799542537 decree:a30c580a-6b61-4158-9748-4fb2047ccd85','','2027-01-10 00:55:40.340');
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `decree_fence` (
  `cluster` varchar(48) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `epoch` bigint(20) unsigned NOT NULL,
  `horizon` bigint(20) NOT NULL,
  PRIMARY KEY (`cluster`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci COMMENT='decree: the highest epoch and horizon heard of';
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `decree_fence` VALUES ('2fb734f9-7c51-4894-b271-392f5a8af5b5',2,1799456138568182333);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `decree_resource` (
  `one` tinyint(4) NOT NULL CHECK (`one` = 1),
  `identity` char(36) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `version` int(11) NOT NULL,
  PRIMARY KEY (`one`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci COMMENT='decree: the name of this database, and the version of these tables';
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `decree_resource` VALUES (1,'e81404b4-2056-4e1a-9174-86624463a9d2',1);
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
XA START '01a2fd18-03f2-73b0-804d-724f7c8c3a58','decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_01a2fd18-03f2-73b0-804d-724f7c8c3a58_2','prepared',0x0CEBDEA807519D35E514A71FC1FE61990C5402C504BAF7957E4AAC644BA03CB7,'12 1799542537 decree:e44cd0ea-63d7-466d-aae0-9858369996db','','2027-01-10 00:55:39.286');
INSERT INTO `orders` VALUES ('refused-1');
XA END '01a2fd18-03f2-73b0-804d-724f7c8c3a58','decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_2',14600174;
XA PREPARE '01a2fd18-03f2-73b0-804d-724f7c8c3a58','decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_2',14600174;
-- In a new session:
XA START '01a2fd18-0877-73b0-be82-71cc491fbc6e','decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_01a2fd18-0877-73b0-be82-71cc491fbc6e_2','prepared',0x80800FA6D9E13FF9799028008750B23A6E666AAE9C484C412338025621401F07,'18 1799542537 decree:595d8b3d-2630-4158-b340-8d22fcf79a6b','','2027-01-10 00:55:40.435');
INSERT INTO `orders` VALUES ('refused-2');
XA END '01a2fd18-0877-73b0-be82-71cc491fbc6e','decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_2',14600174;
XA PREPARE '01a2fd18-0877-73b0-be82-71cc491fbc6e','decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_2',14600174;
-- In a new session:
XA START '01a2fd18-08d8-73b0-90c3-ab9133e73cd5','decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_01a2fd18-08d8-73b0-90c3-ab9133e73cd5_2','prepared',0xF075B57D3FEC80C70D3B37D7F2A134891E8AB1592350D8C03894EF25FC6CEC46,'20 1799542537 decree:2b6ffd0a-e724-4766-a07a-e1b321347b24','','2027-01-10 00:55:40.536');
INSERT INTO `orders` VALUES ('undecided-2');
XA END '01a2fd18-08d8-73b0-90c3-ab9133e73cd5','decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_2',14600174;
XA PREPARE '01a2fd18-08d8-73b0-90c3-ab9133e73cd5','decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_2',14600174;
-- In a new session:
XA START '01a2fd18-0397-73b0-b8b5-39e049206aef','decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_01a2fd18-0397-73b0-b8b5-39e049206aef_2','prepared',0x7285C6DEC182CF19817BE4B01C4D54C319847AFDDAA5B2DD415AB7E659087B7A,'10 1799542537 decree:3c6ac7e6-f5fd-4949-9df2-34cc990827ec','','2027-01-10 00:55:39.172');
INSERT INTO `orders` VALUES ('owed-1');
XA END '01a2fd18-0397-73b0-b8b5-39e049206aef','decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_2',14600174;
XA PREPARE '01a2fd18-0397-73b0-b8b5-39e049206aef','decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_2',14600174;
-- In a new session:
XA START '01a2fd18-044f-73b0-8a2e-7676bd478c2d','decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_01a2fd18-044f-73b0-8a2e-7676bd478c2d_2','prepared',0x9F843EC6F762B6F626B19AD17DA43C0A7CB2A86167EF8EFA6385E4A28B8DF5EE,'14 1799542537 decree:49ef4b6e-6309-4435-abe8-462f8fe3409c','','2027-01-10 00:55:39.370');
INSERT INTO `orders` VALUES ('undecided-1');
XA END '01a2fd18-044f-73b0-8a2e-7676bd478c2d','decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_2',14600174;
XA PREPARE '01a2fd18-044f-73b0-8a2e-7676bd478c2d','decree_2fb734f9-7c51-4894-b271-392f5a8af5b5_2',14600174;
