# shellcheck shell=bash
# The step runner of .ci/run and scripts/verify.sh. A script sources this file, declares its
# steps with "step", and ends with "run_steps" or "resume_steps".

step_names=()
declare -A step_descriptions step_commands step_in_background step_inputs
step_pid='' background_pid=''

# step NAME DESCRIPTION [COMMAND...] declares a step. The default command is "make NAME".
step() {
  local name=$1 description=$2
  shift 2
  [ $# -gt 0 ] || set -- make "$name"
  step_names+=("$name")
  step_descriptions[$name]=$description
  step_commands[$name]=${*@Q}
}

# background_step is like step, for a check that has no timeouts and shares no files with later steps.
# When the first of them is reached, they all run in turn at the lowest priority, beside the remaining
# steps. Their output is printed last, and their times include the wait for the processor.
background_step() {
  step "$@"
  step_in_background[$1]=1
}

# step_on INPUTS NAME DESCRIPTION [COMMAND...] is like step, for a check that depends only on some files.
# INPUTS are their paths, separated by spaces. Its record stays valid when other files change.
step_on() {
  step "${@:2}"
  step_inputs[$2]=$1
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
  GNUMAKEFLAGS=--no-print-directory timeout --kill-after 20 "$2" \
    nice -n $((${step_in_background[$1]-0} * 19)) bash -c "${step_commands[$1]}" </dev/null &
  step_pid=$!
  set +m
  wait "$step_pid" || status=$?
  stop_step
  return "$status"
}

# record_step NAME LIMIT runs a step until at most LIMIT seconds after the start of the script, and
# writes its row of the table to a file in $step_results.
record_step() {
  local name=$1 limit=$2 start=$SECONDS result
  # Only the table names the steps that did not run, so that the output ends with the one that timed out.
  ((limit == 0 || start < limit)) || return 0
  printf '\n=== %s: %s (%s)\n' "$name" "${step_descriptions[$name]}" "${step_commands[$name]//\'/}"
  if run_step "$name" $((limit > 0 ? limit - start : 0)); then
    result=ok
  elif ((limit > 0 && SECONDS >= limit)); then
    result='TIMED OUT'
  else
    result=FAILED
  fi
  printf '=== %s: %s, %ds\n' "$name" "$result" $((SECONDS - start))
  printf '%-9s %5ds%s\n' "$result" $((SECONDS - start)) "${step_in_background[$name]:+ in the background}" >"$step_results/$name"
}

# record_background_steps LIMIT NAME... runs the background steps among the names. It needs a subshell.
record_background_steps() {
  local name
  trap 'stop_step; exit 130' TERM HUP
  for name in "${@:2}"; do
    [ -z "${step_in_background[$name]-}" ] || record_step "$name" "$1"
  done
}

# check_step_names TITLE NAME... returns 2 if a name was not declared.
check_step_names() {
  local name
  for name in "${@:2}"; do
    [ -n "${step_commands[$name]-}" ] && continue
    { echo "$1: unknown step '$name'. The steps are:"; list_steps; } >&2
    return 2
  done
}

# start_run creates $step_results, and makes a signal stop the steps that are running.
start_run() {
  step_results=$(mktemp -d) || return
  trap 'rm -rf "$step_results"' EXIT
  trap '[ -z "$background_pid" ] || kill "$background_pid" 2>/dev/null; stop_step; exit 130' INT TERM HUP
}

# run_steps TITLE MINUTES [NAME...] runs the named steps, or all of them, and prints a table of
# results and times. It continues after a failure and returns 1 if any step failed. MINUTES limits
# the whole run; 0 means no limit.
run_steps() {
  local title=$1 limit=$(($2 * 60)) name row failed=()
  shift 2
  case ${1-} in
    -h | --help | --list) printf 'Usage: %s [STEP...]\n\nSteps:\n' "$0"; list_steps; return ;;
  esac
  [ $# -gt 0 ] || set -- "${step_names[@]}"
  check_step_names "$title" "$@" || return
  start_run || return
  [ $# -gt 1 ] || step_in_background=()
  for name; do
    if [ -z "${step_in_background[$name]-}" ]; then
      record_step "$name" "$limit"
    elif [ -z "$background_pid" ]; then
      record_background_steps "$limit" "$@" >"$step_results/background.log" 2>&1 &
      background_pid=$!
    fi
  done
  if [ -n "$background_pid" ]; then
    wait "$background_pid"
    cat "$step_results/background.log"
  fi

  echo
  for name; do
    row=$(cat "$step_results/$name" 2>/dev/null) || row='NOT RUN'
    printf '%-18s %s\n' "$name" "$row"
    [[ $row == ok* ]] || failed+=("$name")
  done
  if [ ${#failed[@]} -gt 0 ]; then
    printf '%s: FAILED after %ds: %s\n' "$title" "$SECONDS" "${failed[*]}" >&2
    return 1
  fi
  printf '%s: passed %d of %d steps, %ds\n' "$title" $# ${#step_names[@]} "$SECONDS"
}

# scan_inputs NAME sets $record to the path of the step's record, which has a hash of its command and of the
# names, modes and contents of its inputs. By default those are all files that git does not ignore, and they never
# include the docs. It sets input_times to a hash of their modification times, which reveal an edit that was undone.
scan_inputs() {
  local -x GIT_INDEX_FILE=$step_results/.index
  local inputs
  read -ra inputs <<<"${step_inputs[$1]-.}"
  rm -f "$GIT_INDEX_FILE"
  env -u GIT_INDEX_FILE git ls-files -z --cached --others --exclude-standard -- "${inputs[@]}" ':!docs/' ':!*.md' |
    git update-index --add --remove --info-only -z --stdin || return
  # After a rename, an input that matches nothing would keep an old pass valid.
  if [ -n "${step_inputs[$1]-}" ]; then git ls-files --error-unmatch -- "${inputs[@]}" >/dev/null || return; fi
  record=$records/$1/$({ echo "${step_commands[$1]}" && git ls-files --stage -z; } | git hash-object --stdin) || return
  input_times=$(git ls-files --debug | grep '^  mtime:' | git hash-object --stdin)
}

# resume_step NAME SEED runs a step. If its inputs did not change meanwhile, it saves the step's row in the
# record, and so a failure replaces an earlier pass.
resume_step() {
  local name=$1 before row
  scan_inputs "$name" || return
  before="$record $input_times"
  record_step "$name" 0
  row="$(<"$step_results/$name")  seed $2  $(date -u '+%F %RZ')"
  scan_inputs "$name" || return
  if [ "$before" != "$record $input_times" ]; then
    echo "=== $name: not recorded, because its inputs have changed"
    echo "$row  NOT RECORDED" >"$step_results/$name"
    return
  fi
  # A crash leaves the old record or the new one, and never a part of either.
  mkdir -p "${record%/*}" && echo "$row" >"$record.$$" && sync "$record.$$" && mv "$record.$$" "$record" && sync "${record%/*}" || return
  rm "$step_results/$name"
}

# has_passed FILE reports whether the file has the row of a step that passed and was recorded.
has_passed() { grep -qs '^ok .*Z$' "$1"; }

# print_records TITLE NAME... prints the row of every declared step, and returns 1 unless the named
# steps have passed. A row of this run that was not recorded takes the place of the recorded one.
print_records() {
  local title=$1 name file seconds total=0 passed=0 missing=()
  shift
  for name in "${step_names[@]}"; do
    scan_inputs "$name" || return
    file=$step_results/$name
    [ -e "$file" ] || file=$record
    printf '%-18s %s\n' "$name" "$(cat "$file" 2>/dev/null || echo 'NOT RUN')"
    if has_passed "$file"; then
      read -r _ seconds _ <"$file"
      passed=$((passed + 1)) total=$((total + ${seconds%s}))
    elif [[ " $* " == *" $name "* ]]; then
      missing+=("$name")
    fi
  done
  printf '%s: %d of %d steps have passed, in %ds. The records are in %s\n' "$title" "$passed" ${#step_names[@]} "$total" "$records"
  [ ${#missing[@]} -eq 0 ] && return
  printf '%s: NOT PASSED: %s\n' "$title" "${missing[*]}" >&2
  return 1
}

# resume_steps TITLE SEED [--status | NAME...] is like run_steps, but it records each result for the
# step's current inputs, in the user's cache directory. Without names, it runs the steps that have not passed.
# It has no time limit, and is not for background steps.
resume_steps() {
  local title=$1 seed=$2 name records record input_times pending=()
  shift 2
  case $* in
    -h | --help | --list)
      printf 'Usage: %s [--status | STEP...]\n\n' "$0"
      echo 'Runs the steps that have not passed for their current inputs, or the named steps. --status prints'
      echo 'the results and runs nothing. The exit code is 0 if every step, or every named step, has passed.'
      printf '\nSteps:\n'
      list_steps
      return
      ;;
    --status) ;;
    *) check_step_names "$title" "$@" || return ;;
  esac
  start_run || return
  records=${XDG_CACHE_HOME:-$HOME/.cache}/decree-$title

  if [ $# -eq 0 ]; then
    for name in "${step_names[@]}"; do
      scan_inputs "$name" || return
      has_passed "$record" || pending+=("$name")
    done
  elif [ "$1" = --status ]; then
    set --
  else
    pending=("$@")
  fi
  [ $# -gt 0 ] || set -- "${step_names[@]}"
  [ ${#pending[@]} -eq 0 ] || echo "$title: to repeat this run's random cases, set DECREE_TEST_SEED=$seed" >&2
  for name in "${pending[@]}"; do
    resume_step "$name" "$seed" || { echo "$title: cannot record $name in $records" >&2; return 1; }
  done
  echo
  print_records "$title" "$@"
}
