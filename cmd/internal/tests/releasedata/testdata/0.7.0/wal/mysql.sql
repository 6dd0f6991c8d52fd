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
INSERT INTO `decree_branch` VALUES ('decree_d0456e9a-e532-42f4-882d-379026f3f401_01a2fc36-a16c-73b0-b120-0756b2924f26_2','prepared',0xE02082943D49DEACF1A4CBFD08A0918CF880A8DCC1F3D0FCB2F9070BFF32AA94,'10 1799527765 decree:336f3783-a158-4a14-9c2e-5aadcf53e978','','2027-01-09 20:49:28.530');
INSERT INTO `decree_branch` VALUES ('decree_d0456e9a-e532-42f4-882d-379026f3f401_01a2fc36-a25b-73b0-841a-ba2dde85e324_2','aborted',NULL,'','','2027-01-09 20:49:28.715');
INSERT INTO `decree_branch` VALUES ('decree_d0456e9a-e532-42f4-882d-379026f3f401_01a2fc36-a874-73b0-b85b-961ddc84344c_2','prepared',0xE6C237F8143385A68326F2F82A04F23B6111623984FEFD94364190B726DA72A2,'16 1799527765 decree:ec243227-ddc8-4acf-bfbb-e61ad8be7943','','2027-01-09 20:49:30.301');
INSERT INTO `decree_branch` VALUES ('decree_d0456e9a-e532-42f4-882d-379026f3f401_01a2fc36-a8e7-73b0-8958-09c071ce2185_2','aborted',NULL,'','','2027-01-09 20:49:30.410');
INSERT INTO `decree_branch` VALUES ('decree_d0456e9a-e532-42f4-882d-379026f3f401_01a2fc36-a980-73b0-b1df-8440bf434997_2','prepared',0xB3C4B0941570A85339BC08DCCDC0A5E646A09C8D6A1D996DFE6B3E722DA38EE3,'16 1799527765 decree:ec243227-ddc8-4acf-bfbb-e61ad8be7943','','2027-01-09 20:49:30.544');
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `decree_fence` (
  `cluster` varchar(48) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `epoch` bigint(20) unsigned NOT NULL,
  `horizon` bigint(20) NOT NULL,
  PRIMARY KEY (`cluster`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci COMMENT='decree: the highest epoch and horizon heard of';
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `decree_fence` VALUES ('d0456e9a-e532-42f4-882d-379026f3f401',2,1799441367651205526);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `decree_resource` (
  `one` tinyint(4) NOT NULL CHECK (`one` = 1),
  `identity` char(36) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `version` int(11) NOT NULL,
  PRIMARY KEY (`one`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci COMMENT='decree: the name of this database, and the version of these tables';
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `decree_resource` VALUES (1,'d345dd04-3b7a-4796-9753-04e220f090e5',1);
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
XA START '01a2fc36-a3ae-73b0-8a2e-7676bd478c2d','decree_d0456e9a-e532-42f4-882d-379026f3f401_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_d0456e9a-e532-42f4-882d-379026f3f401_01a2fc36-a3ae-73b0-8a2e-7676bd478c2d_2','prepared',0x9F843EC6F762B6F626B19AD17DA43C0A7CB2A86167EF8EFA6385E4A28B8DF5EE,'14 1799527765 decree:5748d7a8-ea9e-4e3a-80b0-364e12d83ce0','','2027-01-09 20:49:29.062');
INSERT INTO `orders` VALUES ('undecided-1');
XA END '01a2fc36-a3ae-73b0-8a2e-7676bd478c2d','decree_d0456e9a-e532-42f4-882d-379026f3f401_2',14600174;
XA PREPARE '01a2fc36-a3ae-73b0-8a2e-7676bd478c2d','decree_d0456e9a-e532-42f4-882d-379026f3f401_2',14600174;
-- In a new session:
XA START '01a2fc36-abc5-73b0-90c3-ab9133e73cd5','decree_d0456e9a-e532-42f4-882d-379026f3f401_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_d0456e9a-e532-42f4-882d-379026f3f401_01a2fc36-abc5-73b0-90c3-ab9133e73cd5_2','prepared',0xF075B57D3FEC80C70D3B37D7F2A134891E8AB1592350D8C03894EF25FC6CEC46,'21 1799527765 decree:dc0422a7-4e2a-4717-a217-e7d4f8cf2f7f','','2027-01-09 20:49:31.154');
INSERT INTO `orders` VALUES ('undecided-2');
XA END '01a2fc36-abc5-73b0-90c3-ab9133e73cd5','decree_d0456e9a-e532-42f4-882d-379026f3f401_2',14600174;
XA PREPARE '01a2fc36-abc5-73b0-90c3-ab9133e73cd5','decree_d0456e9a-e532-42f4-882d-379026f3f401_2',14600174;
-- In a new session:
XA START '01a2fc36-aaaf-73b0-be82-71cc491fbc6e','decree_d0456e9a-e532-42f4-882d-379026f3f401_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_d0456e9a-e532-42f4-882d-379026f3f401_01a2fc36-aaaf-73b0-be82-71cc491fbc6e_2','prepared',0x80800FA6D9E13FF9799028008750B23A6E666AAE9C484C412338025621401F07,'19 1799527765 decree:38fb8f23-b0e2-44cc-870c-f8463d70c346','','2027-01-09 20:49:30.886');
INSERT INTO `orders` VALUES ('refused-2');
XA END '01a2fc36-aaaf-73b0-be82-71cc491fbc6e','decree_d0456e9a-e532-42f4-882d-379026f3f401_2',14600174;
XA PREPARE '01a2fc36-aaaf-73b0-be82-71cc491fbc6e','decree_d0456e9a-e532-42f4-882d-379026f3f401_2',14600174;
-- In a new session:
XA START '01a2fc36-a2a9-73b0-b8b5-39e049206aef','decree_d0456e9a-e532-42f4-882d-379026f3f401_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_d0456e9a-e532-42f4-882d-379026f3f401_01a2fc36-a2a9-73b0-b8b5-39e049206aef_2','prepared',0x7285C6DEC182CF19817BE4B01C4D54C319847AFDDAA5B2DD415AB7E659087B7A,'10 1799527765 decree:336f3783-a158-4a14-9c2e-5aadcf53e978','','2027-01-09 20:49:28.777');
INSERT INTO `orders` VALUES ('owed-1');
XA END '01a2fc36-a2a9-73b0-b8b5-39e049206aef','decree_d0456e9a-e532-42f4-882d-379026f3f401_2',14600174;
XA PREPARE '01a2fc36-a2a9-73b0-b8b5-39e049206aef','decree_d0456e9a-e532-42f4-882d-379026f3f401_2',14600174;
-- In a new session:
XA START '01a2fc36-a322-73b0-804d-724f7c8c3a58','decree_d0456e9a-e532-42f4-882d-379026f3f401_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_d0456e9a-e532-42f4-882d-379026f3f401_01a2fc36-a322-73b0-804d-724f7c8c3a58_2','prepared',0x0CEBDEA807519D35E514A71FC1FE61990C5402C504BAF7957E4AAC644BA03CB7,'12 1799527765 decree:f9d781e5-9b0c-4431-8bef-2e9545b7bc9a','','2027-01-09 20:49:28.926');
INSERT INTO `orders` VALUES ('refused-1');
XA END '01a2fc36-a322-73b0-804d-724f7c8c3a58','decree_d0456e9a-e532-42f4-882d-379026f3f401_2',14600174;
XA PREPARE '01a2fc36-a322-73b0-804d-724f7c8c3a58','decree_d0456e9a-e532-42f4-882d-379026f3f401_2',14600174;
