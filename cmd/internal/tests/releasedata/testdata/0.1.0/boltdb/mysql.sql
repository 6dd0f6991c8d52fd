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
INSERT INTO `decree_branch` VALUES ('decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-3666-724b-b046-8a1534cefa77_2','prepared',0xE02082943D49DEACF1A4CBFD08A0918CF880A8DCC1F3D0FCB2F9070BFF32AA94,'9 1799150317 decree:be4efe4b-ec19-4af9-a8e8-78383c81d0c0','','2027-01-05 11:58:39.260');
INSERT INTO `decree_branch` VALUES ('decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-36f3-7ce8-b3c8-8fcf7b74312d_2','aborted',NULL,'','','2027-01-05 11:58:39.383');
INSERT INTO `decree_branch` VALUES ('decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-4c5c-7a6f-9ca1-19ccfff8ac14_2','prepared',0xE6C237F8143385A68326F2F82A04F23B6111623984FEFD94364190B726DA72A2,'16 1799150317 decree:9377f97c-5fcf-4a5a-addc-6784ba00c8bd','','2027-01-05 11:58:44.865');
INSERT INTO `decree_branch` VALUES ('decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-4cff-75ce-bab4-5e411ea1d36d_2','aborted',NULL,'','','2027-01-05 11:58:45.014');
INSERT INTO `decree_branch` VALUES ('decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-4d74-71b4-b3d4-d9f539b072c2_2','prepared',0xB3C4B0941570A85339BC08DCCDC0A5E646A09C8D6A1D996DFE6B3E722DA38EE3,'16 1799150317 decree:9377f97c-5fcf-4a5a-addc-6784ba00c8bd','','2027-01-05 11:58:45.114');
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `decree_fence` (
  `cluster` varchar(48) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `epoch` bigint(20) unsigned NOT NULL,
  `horizon` bigint(20) NOT NULL,
  PRIMARY KEY (`cluster`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci COMMENT='decree: the highest epoch and horizon heard of';
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `decree_fence` VALUES ('b85ce170-4f38-49c5-a718-ab0e19349154',2,1799063918973951995);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `decree_resource` (
  `one` tinyint(4) NOT NULL CHECK (`one` = 1),
  `identity` char(36) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `version` int(11) NOT NULL,
  PRIMARY KEY (`one`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci COMMENT='decree: the name of this database, and the version of these tables';
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `decree_resource` VALUES (1,'d6ff16aa-3559-4218-abcb-021e2ff74b04',1);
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
XA START '01a2e5b7-37ce-7671-b051-ffc0622c6750','decree_b85ce170-4f38-49c5-a718-ab0e19349154_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-37ce-7671-b051-ffc0622c6750_2','prepared',0x0CEBDEA807519D35E514A71FC1FE61990C5402C504BAF7957E4AAC644BA03CB7,'12 1799150317 decree:2970d654-55e1-4f9d-8b96-31e8844edfca','','2027-01-05 11:58:39.586');
INSERT INTO `orders` VALUES ('refused-1');
XA END '01a2e5b7-37ce-7671-b051-ffc0622c6750','decree_b85ce170-4f38-49c5-a718-ab0e19349154_2',14600174;
XA PREPARE '01a2e5b7-37ce-7671-b051-ffc0622c6750','decree_b85ce170-4f38-49c5-a718-ab0e19349154_2',14600174;
-- In a new session:
XA START '01a2e5b7-3820-7a00-898f-7cdf3c2d65c1','decree_b85ce170-4f38-49c5-a718-ab0e19349154_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-3820-7a00-898f-7cdf3c2d65c1_2','prepared',0x9F843EC6F762B6F626B19AD17DA43C0A7CB2A86167EF8EFA6385E4A28B8DF5EE,'14 1799150317 decree:ad15a85f-c423-4b9a-981c-4fe11a3b20b2','','2027-01-05 11:58:39.660');
INSERT INTO `orders` VALUES ('undecided-1');
XA END '01a2e5b7-3820-7a00-898f-7cdf3c2d65c1','decree_b85ce170-4f38-49c5-a718-ab0e19349154_2',14600174;
XA PREPARE '01a2e5b7-3820-7a00-898f-7cdf3c2d65c1','decree_b85ce170-4f38-49c5-a718-ab0e19349154_2',14600174;
-- In a new session:
XA START '01a2e5b7-3768-7938-90cc-9cace2b974d5','decree_b85ce170-4f38-49c5-a718-ab0e19349154_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-3768-7938-90cc-9cace2b974d5_2','prepared',0x7285C6DEC182CF19817BE4B01C4D54C319847AFDDAA5B2DD415AB7E659087B7A,'10 1799150317 decree:d08b63fb-e90d-4e78-b252-4164ada375bf','','2027-01-05 11:58:39.497');
INSERT INTO `orders` VALUES ('owed-1');
XA END '01a2e5b7-3768-7938-90cc-9cace2b974d5','decree_b85ce170-4f38-49c5-a718-ab0e19349154_2',14600174;
XA PREPARE '01a2e5b7-3768-7938-90cc-9cace2b974d5','decree_b85ce170-4f38-49c5-a718-ab0e19349154_2',14600174;
-- In a new session:
XA START '01a2e5b7-4df5-76f5-974b-95bf31e2cd20','decree_b85ce170-4f38-49c5-a718-ab0e19349154_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-4df5-76f5-974b-95bf31e2cd20_2','prepared',0x80800FA6D9E13FF9799028008750B23A6E666AAE9C484C412338025621401F07,'18 1799150317 decree:b510995a-1127-45b2-9364-bb3a006909c1','','2027-01-05 11:58:45.251');
INSERT INTO `orders` VALUES ('refused-2');
XA END '01a2e5b7-4df5-76f5-974b-95bf31e2cd20','decree_b85ce170-4f38-49c5-a718-ab0e19349154_2',14600174;
XA PREPARE '01a2e5b7-4df5-76f5-974b-95bf31e2cd20','decree_b85ce170-4f38-49c5-a718-ab0e19349154_2',14600174;
-- In a new session:
XA START '01a2e5b7-4ef0-7d33-a72f-4031dd8a8f5d','decree_b85ce170-4f38-49c5-a718-ab0e19349154_2',14600174;
INSERT INTO `decree_branch` VALUES ('decree_b85ce170-4f38-49c5-a718-ab0e19349154_01a2e5b7-4ef0-7d33-a72f-4031dd8a8f5d_2','prepared',0xF075B57D3FEC80C70D3B37D7F2A134891E8AB1592350D8C03894EF25FC6CEC46,'20 1799150317 decree:b1637b47-3c77-47aa-8a14-5697ccd883cb','','2027-01-05 11:58:45.504');
INSERT INTO `orders` VALUES ('undecided-2');
XA END '01a2e5b7-4ef0-7d33-a72f-4031dd8a8f5d','decree_b85ce170-4f38-49c5-a718-ab0e19349154_2',14600174;
XA PREPARE '01a2e5b7-4ef0-7d33-a72f-4031dd8a8f5d','decree_b85ce170-4f38-49c5-a718-ab0e19349154_2',14600174;
