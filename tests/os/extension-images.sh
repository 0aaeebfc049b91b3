# shellcheck shell=bash
# The images of the part `extensions`; sourced by images.sh.

extension_images() { :; }
