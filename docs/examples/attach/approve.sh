#!/bin/sh
# Asks a person whether a coding agent may call a tool. The request comes on standard input, and $1 is the terminal.

# Each request has its own number, so that a late answer cannot allow the next one.
number=$$

cat >&2
echo "Type $number for yes, or type no." >&2
while read -r answer; do
  case $answer in
    "$number") exec echo yes ;;
    no) exec echo no ;;
  esac
done <"$1"
