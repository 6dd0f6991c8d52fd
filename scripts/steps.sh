# shellcheck shell=bash
# The step runner of .ci/run and scripts/verify.sh. A script sources this file, declares its
# steps with "step", and ends with "run_steps".

step_names=()
declare -A step_descriptions step_commands
step_pid=

# step NAME DESCRIPTION [COMMAND...] declares a step. The default command is "make NAME".
step() {
  local name=$1 description=$2
  shift 2
  [ $# -gt 0 ] || set -- make "$name"
  step_names+=("$name")
  step_descriptions[$name]=$description
  step_commands[$name]=${*@Q}
}

list_steps() {
  local name
  for name in "${step_names[@]}"; do printf '  %-18s %s\n' "$name" "${step_descriptions[$name]}"; done
}

# stop_step ends whatever is left in the current step's process group. Servers that tests start
# in groups of their own are ended by their guards when the test process is gone.
stop_step() {
  if [ -n "$step_pid" ] && kill -TERM -- "-$step_pid" 2>/dev/null; then
    # testreport needs a moment to name the tests that were still running.
    for _ in {1..20}; do kill -0 -- "-$step_pid" 2>/dev/null && sleep 0.1; done
  fi
  step_pid=
}

# run_step NAME SECONDS runs one step in a process group of its own. 0 seconds means no limit.
run_step() {
  local status=0
  set -m
  GNUMAKEFLAGS=--no-print-directory timeout --kill-after 20 "$2" bash -c "${step_commands[$1]}" </dev/null &
  step_pid=$!
  set +m
  wait "$step_pid" || status=$?
  stop_step
  return "$status"
}

# run_steps TITLE MINUTES [NAME...] runs the named steps, or all of them, and prints a table of
# results and times. It continues after a failure and returns 1 if any step failed. MINUTES limits
# the whole run; 0 means no limit.
run_steps() {
  local title=$1 limit=$(($2 * 60)) name start left result table=() failed=()
  shift 2
  case ${1-} in
    -h | --help | --list) printf 'Usage: %s [STEP...]\n\nSteps:\n' "$0"; list_steps; return ;;
  esac
  [ $# -gt 0 ] || set -- "${step_names[@]}"
  for name; do
    [ -n "${step_commands[$name]-}" ] && continue
    { echo "$title: unknown step '$name'. The steps are:"; list_steps; } >&2
    return 2
  done

  trap 'stop_step; exit 130' INT TERM HUP
  for name; do
    start=$SECONDS left=$((limit > 0 ? limit - SECONDS : 0))
    if ((limit > 0 && left <= 0)); then
      # Only the table names these steps, so that the output ends with the step that timed out.
      failed+=("$name") table+=("$(printf '%-18s NOT RUN' "$name")")
      continue
    fi
    printf '\n=== %s: %s (%s)\n' "$name" "${step_descriptions[$name]}" "${step_commands[$name]//\'/}"
    if run_step "$name" "$left"; then
      result=ok
    elif ((limit > 0 && SECONDS >= limit)); then
      result='TIMED OUT'
    else
      result=FAILED
    fi
    [ "$result" = ok ] || failed+=("$name")
    printf '=== %s: %s, %ds\n' "$name" "$result" $((SECONDS - start))
    table+=("$(printf '%-18s %-9s %5ds' "$name" "$result" $((SECONDS - start)))")
  done

  printf '%s\n' '' "${table[@]}"
  if [ ${#failed[@]} -gt 0 ]; then
    printf '%s: FAILED after %ds: %s\n' "$title" "$SECONDS" "${failed[*]}" >&2
    return 1
  fi
  printf '%s: passed %d of %d steps, %ds\n' "$title" $# ${#step_names[@]} "$SECONDS"
}
