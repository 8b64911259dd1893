# Lets the five nodes of docker-compose.yml write a continuous backup to a volume that they share, for tests and demonstrations:
#
#   docker compose -f docker-compose.yml -f config/compose-archive.yml up -d

x-archive: &archive
  environment:
    VAULTDB_BACKUP_TO: /archive
  volumes: ["archive:/archive"]

services:
  node0: *archive
  node1: *archive
  node2: *archive
  node3: *archive
  node4: *archive

volumes:
  archive:
