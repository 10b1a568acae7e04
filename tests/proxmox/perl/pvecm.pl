# Runs the pvecm of Proxmox VE.

use strict;
use warnings;

use TestHost;

use PVE::CLI::pvecm;

PVE::CLI::pvecm->run_cli_handler();
