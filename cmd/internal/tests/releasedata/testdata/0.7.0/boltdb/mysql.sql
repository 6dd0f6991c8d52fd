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
INSERT INTO `decree_branch` VALUES ('decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-217a-73b0-b120-0756b2924f26_2','prepared',0xE02082943D49DEACF1A4CBFD08A0918CF880A8DCC1F3D0FCB2F9070BFF32AA94,'11 1799542938 decree:08b7c9d6-43a5-4cbf-a6db-5046597aa246','','2027-01-10 01:02:20.050');
INSERT INTO `decree_branch` VALUES ('decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-21d7-73b0-841a-ba2dde85e324_2','aborted',NULL,'','','2027-01-10 01:02:20.132');
INSERT INTO `decree_branch` VALUES ('decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-26b9-73b0-b85b-961ddc84344c_2','prepared',0xE6C237F8143385A68326F2F82A04F23B6111623984FEFD94364190B726DA72A2,'17 1799542938 decree:1501181f-461f-46ae-915e-50408f228b45','','2027-01-10 01:02:21.394');
INSERT INTO `decree_branch` VALUES ('decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-2700-73b0-8958-09c071ce2185_2','aborted',NULL,'','','2027-01-10 01:02:21.452');
INSERT INTO `decree_branch` VALUES ('decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-273d-73b0-b1df-8440bf434997_2','prepared',0xB3C4B0941570A85339BC08DCCDC0A5E646A09C8D6A1D996DFE6B3E722DA38EE3,'17 1799542938 decree:1501181f-461f-46ae-915e-50408f228b45','','2027-01-10 01:02:21.508');
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `decree_fence` (
  `cluster` varchar(48) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `epoch` bigint(20) unsigned NOT NULL,
  `horizon` bigint(20) NOT NULL,
  PRIMARY KEY (`cluster`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci COMMENT='decree: the highest epoch and horizon heard of';
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `decree_fence` VALUES ('dd6f391c-f7de-47c1-bc78-59ab5b029933',2,1799456539838661681);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `decree_resource` (
  `one` tinyint(4) NOT NULL CHECK (`one` = 1),
  `identity` char(36) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `version` int(11) NOT NULL,
  PRIMARY KEY (`one`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci COMMENT='decree: the name of this database, and the version of these tables';
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `decree_resource` VALUES (1,'ffc26c1b-cd57-4f13-82fe-5dd7ccb73eaf',1);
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
XA START '01a2fd1e-221d-73b0-b8b5-39e049206aef','decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-221d-73b0-b8b5-39e049206aef_2','prepared',0x7285C6DEC182CF19817BE4B01C4D54C319847AFDDAA5B2DD415AB7E659087B7A,'11 1799542938 decree:08b7c9d6-43a5-4cbf-a6db-5046597aa246','','2027-01-10 01:02:20.196');
INSERT INTO `orders` VALUES ('owed-1');
XA END '01a2fd1e-221d-73b0-b8b5-39e049206aef','decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_2',14600174;
XA PREPARE '01a2fd1e-221d-73b0-b8b5-39e049206aef','decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_2',14600174;
-- In a new session:
XA START '01a2fd1e-279b-73b0-90c3-ab9133e73cd5','decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-279b-73b0-90c3-ab9133e73cd5_2','prepared',0xF075B57D3FEC80C70D3B37D7F2A134891E8AB1592350D8C03894EF25FC6CEC46,'21 1799542938 decree:6e5d74af-cebf-4704-89c0-d73dbf832ab7','','2027-01-10 01:02:21.609');
INSERT INTO `orders` VALUES ('undecided-2');
XA END '01a2fd1e-279b-73b0-90c3-ab9133e73cd5','decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_2',14600174;
XA PREPARE '01a2fd1e-279b-73b0-90c3-ab9133e73cd5','decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_2',14600174;
-- In a new session:
XA START '01a2fd1e-2255-73b0-804d-724f7c8c3a58','decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-2255-73b0-804d-724f7c8c3a58_2','prepared',0x0CEBDEA807519D35E514A71FC1FE61990C5402C504BAF7957E4AAC644BA03CB7,'13 1799542938 decree:ab98de4e-3d60-4c12-bc35-b9eecd7b28b0','','2027-01-10 01:02:20.257');
INSERT INTO `orders` VALUES ('refused-1');
XA END '01a2fd1e-2255-73b0-804d-724f7c8c3a58','decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_2',14600174;
XA PREPARE '01a2fd1e-2255-73b0-804d-724f7c8c3a58','decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_2',14600174;
-- In a new session:
XA START '01a2fd1e-228e-73b0-8a2e-7676bd478c2d','decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-228e-73b0-8a2e-7676bd478c2d_2','prepared',0x9F843EC6F762B6F626B19AD17DA43C0A7CB2A86167EF8EFA6385E4A28B8DF5EE,'15 1799542938 decree:fd388fe6-fb54-4c65-9641-6fb70dda53c1','','2027-01-10 01:02:20.318');
INSERT INTO `orders` VALUES ('undecided-1');
XA END '01a2fd1e-228e-73b0-8a2e-7676bd478c2d','decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_2',14600174;
XA PREPARE '01a2fd1e-228e-73b0-8a2e-7676bd478c2d','decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_2',14600174;
-- In a new session:
XA START '01a2fd1e-276f-73b0-be82-71cc491fbc6e','decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_01a2fd1e-276f-73b0-be82-71cc491fbc6e_2','prepared',0x80800FA6D9E13FF9799028008750B23A6E666AAE9C484C412338025621401F07,'19 1799542938 decree:ccf61d01-e9c7-49a4-84f4-717f012ec371','','2027-01-10 01:02:21.561');
INSERT INTO `orders` VALUES ('refused-2');
XA END '01a2fd1e-276f-73b0-be82-71cc491fbc6e','decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_2',14600174;
XA PREPARE '01a2fd1e-276f-73b0-be82-71cc491fbc6e','decree_dd6f391c-f7de-47c1-bc78-59ab5b029933_2',14600174;
