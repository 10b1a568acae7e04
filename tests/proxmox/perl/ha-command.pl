# Sends a command to the master of the HA manager, as the command line and the API do.

use strict;
use warnings;

use TestHost;

use PVE::Cluster;
use PVE::HA::Config;

PVE::Cluster::cfs_update(1);
PVE::HA::Config::queue_crm_commands("@ARGV");
