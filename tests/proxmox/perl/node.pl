# Creates the directories and the key that the installation of a node creates.

use strict;
use warnings;

use TestHost;

use PVE::Cluster;
use PVE::Cluster::Setup;
use PVE::INotify;

PVE::Cluster::cfs_update(1);
PVE::Cluster::Setup::gen_local_dirs(PVE::INotify::nodename());
PVE::Cluster::prepare_observed_file_basedirs();
PVE::Cluster::Setup::gen_auth_key();
