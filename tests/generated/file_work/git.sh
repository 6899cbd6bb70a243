# Commits, a merge, a rebase, a clone with hard links, and packing.  With fixed dates all objects are the same each time.
export GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_NOSYSTEM=1
export GIT_AUTHOR_NAME=a GIT_AUTHOR_EMAIL=a@example.org GIT_AUTHOR_DATE='1700000000 +0000'
export GIT_COMMITTER_NAME=a GIT_COMMITTER_EMAIL=a@example.org GIT_COMMITTER_DATE='1700000000 +0000'
git init -q -b main --template= first
cd first
git config pack.threads 1
git config gc.auto 0
for n in $(seq 8); do
    mkdir -p "d$((n % 3))"
    seq "$((n * 500))" >"d$((n % 3))/f$n"
    echo "$n" >same-size
    ln -sfn "d$((n % 3))/f$n" latest
    git add -A
    git commit -qm "step $n"
done
git checkout -qb side HEAD~4
git mv d1 renamed
chmod +x renamed/f1
git commit -qam rename
git -c merge.directoryRenames=true rebase -q main
git checkout -q main
git merge -q --no-ff -m merge side
git clone -q --template= . ../second
git gc -q --prune=now
for clone in . ../second; do
    git -C "$clone" fsck --strict
    git -C "$clone" status --short
    git -C "$clone" log --format='%H %s'
done
