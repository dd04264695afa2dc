#!/bin/sh
# Stands in for the archiver in a type check. For MSVC, the crate `cc` expects the archive to exist.
for argument; do
    case $argument in
    -out:*) : >"${argument#-out:}" ;;
    esac
done
