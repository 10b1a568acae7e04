#!/bin/sh
# Asked before maintainer scripts start or stop a service; see README.policy-rc.d of init-system-helpers.
# While corosync.service is a name of corosync-lite, what the package corosync wants is not for that unit.
# It is the policy only while that package is there.
while [ "${1#--}" != "$1" ]; do
    shift
done
case "${DPKG_MAINTSCRIPT_PACKAGE:-} ${1:-}" in
    "corosync corosync" | "corosync corosync.service")
        if [ "$(systemctl show --property=Id --value corosync.service 2>/dev/null)" = corosync-lite.service ]; then
            exit 101
        fi
        ;;
esac
# The rest is what invoke-rc.d does without a policy. It puts the start of a disabled service in brackets.
case "${2:-}" in
    "("*) exit 101 ;;
esac
[ -e /sbin/init ] || exit 101
