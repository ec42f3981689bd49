#!/bin/sh
# Usage: build.sh VERSION OUTPUT_DIR
# Adapts the installation in ./debian/scifs/usr to Debian's policy, and builds the package. It is run by
# `cargo xtask package`.
set -eu
umask 022
version=$1 out=$2
here=$(dirname "$0")
source=$here/../..
tree=debian/scifs
doc=$tree/usr/share/doc/scifs

# Only scifs loads these libraries, so they do not belong on the linker's path.
mkdir -p $tree/usr/lib/scifs $tree/etc/scifs $tree/DEBIAN
mv $tree/usr/lib/libscifs_*.so $tree/usr/lib/scifs
mv $tree/usr/share/zsh/site-functions $tree/usr/share/zsh/vendor-completions
binaries="$tree/usr/bin/scifs $tree/usr/lib/*.so $tree/usr/lib/scifs/*"
strip --strip-unneeded --remove-section=.comment $binaries
strip --strip-debug --remove-section=.comment --remove-section=.llvmbc --remove-section=.llvmcmd \
    $tree/usr/lib/libscifs.a

cp "$here/control" debian
cat > debian/changelog <<END
scifs ($version-1) unstable; urgency=medium

  * See changelog.gz for the changes in this version.

 -- $(sed -n 's/^Maintainer: //p' debian/control)  $(date --rfc-email --reference "$source/CHANGELOG.md")
END
cp debian/changelog $doc/changelog.Debian
cp "$source/CHANGELOG.md" $doc/changelog
gzip -9n $doc/* $tree/usr/share/man/man8/*
cp "$here/copyright" $doc
install -D "$here/lintian-overrides" $tree/usr/share/lintian/overrides/scifs
install -D "$here/needrestart.conf" $tree/etc/needrestart/conf.d/scifs.conf
echo /etc/needrestart/conf.d/scifs.conf > $tree/DEBIAN/conffiles

# A compiler that is not Debian's may have put its own libgcc first on the loader's path.
dpkg-shlibdeps -l"/lib/$(dpkg-architecture --query DEB_HOST_MULTIARCH)" $binaries
dpkg-gencontrol -P$tree
(cd $tree && find usr -type f -print0 | sort -z | xargs -0 md5sum > DEBIAN/md5sums)
find $tree -type d -exec chmod 00755 {} + -o -exec chmod 644 {} +
chmod 755 $tree/usr/bin/scifs $tree/usr/lib/scifs/scifs-spread-rank
install -m 755 "$here/postinst" $tree/DEBIAN
dpkg-deb --root-owner-group --build $tree "$out"
