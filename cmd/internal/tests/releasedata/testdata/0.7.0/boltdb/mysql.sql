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
INSERT INTO `decree_branch` VALUES ('decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_01a2fc36-5b1b-73b0-b120-0756b2924f26_2','prepared',0xE02082943D49DEACF1A4CBFD08A0918CF880A8DCC1F3D0FCB2F9070BFF32AA94,'10 1799527747 decree:d7facdb3-c627-4350-995c-0d95bbbd4eed','','2027-01-09 20:49:10.606');
INSERT INTO `decree_branch` VALUES ('decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_01a2fc36-5c79-73b0-841a-ba2dde85e324_2','aborted',NULL,'','','2027-01-09 20:49:10.848');
INSERT INTO `decree_branch` VALUES ('decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_01a2fc36-6acd-73b0-b85b-961ddc84344c_2','prepared',0xE6C237F8143385A68326F2F82A04F23B6111623984FEFD94364190B726DA72A2,'17 1799527747 decree:8b463b77-1d2a-47e6-a459-5f0822c5b978','','2027-01-09 20:49:14.599');
INSERT INTO `decree_branch` VALUES ('decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_01a2fc36-6c06-73b0-8958-09c071ce2185_2','aborted',NULL,'','','2027-01-09 20:49:14.818');
INSERT INTO `decree_branch` VALUES ('decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_01a2fc36-6cb7-73b0-b1df-8440bf434997_2','prepared',0xB3C4B0941570A85339BC08DCCDC0A5E646A09C8D6A1D996DFE6B3E722DA38EE3,'17 1799527747 decree:8b463b77-1d2a-47e6-a459-5f0822c5b978','','2027-01-09 20:49:14.965');
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `decree_fence` (
  `cluster` varchar(48) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `epoch` bigint(20) unsigned NOT NULL,
  `horizon` bigint(20) NOT NULL,
  PRIMARY KEY (`cluster`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci COMMENT='decree: the highest epoch and horizon heard of';
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `decree_fence` VALUES ('f2b85c37-ae1c-4fc1-a684-c798df6dc799',2,1799441349692793222);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `decree_resource` (
  `one` tinyint(4) NOT NULL CHECK (`one` = 1),
  `identity` char(36) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `version` int(11) NOT NULL,
  PRIMARY KEY (`one`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci COMMENT='decree: the name of this database, and the version of these tables';
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `decree_resource` VALUES (1,'fb7ca3bf-fd4c-46e4-b50a-59a2be6d9fe7',1);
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
XA START '01a2fc36-6d5c-73b0-be82-71cc491fbc6e','decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_01a2fc36-6d5c-73b0-be82-71cc491fbc6e_2','prepared',0x80800FA6D9E13FF9799028008750B23A6E666AAE9C484C412338025621401F07,'19 1799527747 decree:553789bc-277b-45d6-8a0a-b9d3de83ba1d','','2027-01-09 20:49:15.198');
INSERT INTO `orders` VALUES ('refused-2');
XA END '01a2fc36-6d5c-73b0-be82-71cc491fbc6e','decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_2',14600174;
XA PREPARE '01a2fc36-6d5c-73b0-be82-71cc491fbc6e','decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_2',14600174;
-- In a new session:
XA START '01a2fc36-5e6e-73b0-804d-724f7c8c3a58','decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_01a2fc36-5e6e-73b0-804d-724f7c8c3a58_2','prepared',0x0CEBDEA807519D35E514A71FC1FE61990C5402C504BAF7957E4AAC644BA03CB7,'12 1799527747 decree:50385aac-f447-4230-82d9-afbf84fb0d9b','','2027-01-09 20:49:11.369');
INSERT INTO `orders` VALUES ('refused-1');
XA END '01a2fc36-5e6e-73b0-804d-724f7c8c3a58','decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_2',14600174;
XA PREPARE '01a2fc36-5e6e-73b0-804d-724f7c8c3a58','decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_2',14600174;
-- In a new session:
XA START '01a2fc36-5fb4-73b0-8a2e-7676bd478c2d','decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_01a2fc36-5fb4-73b0-8a2e-7676bd478c2d_2','prepared',0x9F843EC6F762B6F626B19AD17DA43C0A7CB2A86167EF8EFA6385E4A28B8DF5EE,'14 1799527747 decree:2dbd2813-f2e6-4ae0-8afa-a559961630b3','','2027-01-09 20:49:11.707');
INSERT INTO `orders` VALUES ('undecided-1');
XA END '01a2fc36-5fb4-73b0-8a2e-7676bd478c2d','decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_2',14600174;
XA PREPARE '01a2fc36-5fb4-73b0-8a2e-7676bd478c2d','decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_2',14600174;
-- In a new session:
XA START '01a2fc36-6e42-73b0-90c3-ab9133e73cd5','decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_01a2fc36-6e42-73b0-90c3-ab9133e73cd5_2','prepared',0xF075B57D3FEC80C70D3B37D7F2A134891E8AB1592350D8C03894EF25FC6CEC46,'21 1799527747 decree:a706d921-7cc0-40d8-be18-c2771a1bb2a6','','2027-01-09 20:49:15.386');
INSERT INTO `orders` VALUES ('undecided-2');
XA END '01a2fc36-6e42-73b0-90c3-ab9133e73cd5','decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_2',14600174;
XA PREPARE '01a2fc36-6e42-73b0-90c3-ab9133e73cd5','decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_2',14600174;
-- In a new session:
XA START '01a2fc36-5d28-73b0-b8b5-39e049206aef','decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_01a2fc36-5d28-73b0-b8b5-39e049206aef_2','prepared',0x7285C6DEC182CF19817BE4B01C4D54C319847AFDDAA5B2DD415AB7E659087B7A,'10 1799527747 decree:d7facdb3-c627-4350-995c-0d95bbbd4eed','','2027-01-09 20:49:10.995');
INSERT INTO `orders` VALUES ('owed-1');
XA END '01a2fc36-5d28-73b0-b8b5-39e049206aef','decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_2',14600174;
XA PREPARE '01a2fc36-5d28-73b0-b8b5-39e049206aef','decree_f2b85c37-ae1c-4fc1-a684-c798df6dc799_2',14600174;
