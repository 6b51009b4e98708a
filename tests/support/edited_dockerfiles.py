"""Small Dockerfiles, each with the edits after which it is built again.

Every context begins with ``FILES``. An edit is a line of shell that runs in the context. A step
that writes ``$NONCE`` below /ran shows in which build it has run.
"""

from typing import NamedTuple

NONCE = "/proc/sys/kernel/random/uuid"
FILES = r"""
mkdir -p src/deep empty 'two words'
echo one > src/a.in; echo two > src/b.in; echo three > src/deep/c.in
echo spaced > 'two words/f g'; echo list > requirements.txt; echo ü > ü
ln -s a.in src/link
printf 'all: build/a.out build/b.out\nbuild/%%.out: src/%%.in\n\tmkdir -p build; cp $< $@\n' > Makefile
printf 'table.out: table.in\n\tcp table.in table.out\n' > table.mk
echo new > table.in; echo old > table.out
find . -exec touch -h -d '2022-03-04 05:06:07.123456789' {} +
touch -d '2021-01-01' table.out; touch -d '2023-01-01' src/b.in
tar -czf src.tgz --owner=5 --group=6 src; touch -d '2023-02-02' src.tgz
"""


class Story(NamedTuple):
    """A Dockerfile without its first line ``FROM base AS first``, and what happens to it."""

    text: str
    edits: tuple[str, ...]
    options: tuple[str, ...] = ()
    """The options of each build. An edit may write further ones into ../options."""


EDIT_A, REVERT_A = "echo ONE > src/a.in", "echo one > src/a.in"
TOUCH_ALL = "find . -exec touch -h -d '2024-05-06' {} +"
NEW_COMMAND = "sed -i 's/true 1/true 2/' Dockerfile"
MAKE = "make && cp -r build /result"

STORIES = {
    "times-of-copy": Story(
        """
        COPY . /app
        RUN cd /app && stat -c '%n %y' Makefile src/* src/deep/* empty two*/* ü > /seen
        """,
        ("touch -d '2020-02-02 02:02:02.25' src/a.in; echo 2 > ü; touch -d 2019-01-01 ü",),
    ),
    "times-of-directories": Story(
        """
        COPY . /app
        RUN stat -c '%n %y' /app/src /app/src/deep > /seen
        """,
        (EDIT_A,),
    ),
    "times-of-single-files": Story(
        """
        COPY table.in /one
        COPY src/*.in /many/
        ADD table.out /added
        COPY --chown=ana --chmod=600 Makefile /owned
        COPY --link src/link /linked
        RUN stat -c '%n %y' /one /many/* /added /owned /linked > /seen
        """,
        ("echo other > table.in; touch -d 2018-01-01 table.in",),
    ),
    "times-of-an-archive": Story(
        """
        ADD src.tgz /unpacked/
        RUN stat -c '%n %Y' /unpacked/src/*.in > /seen
        """,
        (f"{EDIT_A}; touch -d 2017-01-01 src/a.in; tar -czf src.tgz src",),
    ),
    "times-of-a-bind-mount": Story(
        """
        RUN --mount=target=/all --mount=source=table.in,target=/one \\
            stat -c '%n %y' /all/src/*.in /all/src/deep /one > /seen
        """,
        (f"{EDIT_A}; touch -d 2017-01-01 src/a.in",),
    ),
    "times-through-a-stage": Story(
        """
        COPY src /src
        FROM base
        COPY --from=first /src /copied
        RUN --mount=from=first,source=/src,target=/bound stat -c '%n %y' /copied/*.in /bound/*.in > /seen
        """,
        (f"{EDIT_A}; touch -d 2017-01-01 src/a.in",),
    ),
    "outdated-product": Story(
        """
        COPY table.* ./
        RUN make -f table.mk
        """,
        ("echo newer > table.in", "echo by hand > table.out"),
    ),
    "outdated-product-in-a-bind-mount": Story(
        "RUN --mount=target=/w,rw cd /w && make -f table.mk && cp table.out /",
        ("echo newer > table.in", "echo by hand > table.out"),
    ),
    "source-over-a-cached-product": Story(
        """
        COPY Makefile ./
        RUN mkdir src && echo dummy | tee src/a.in > src/b.in && make
        COPY src src
        RUN make
        """,
        (EDIT_A,),
    ),
    "touched-files-build-nothing": Story(
        f"""
        COPY . /app
        RUN cat {NONCE} > /ran/1
        """,
        (TOUCH_ALL, "chmod 600 src/a.in", "rm src/b.in", "mv ü u"),
    ),
    "edit-keeps-earlier-steps": Story(
        f"""
        COPY requirements.txt /
        RUN cat {NONCE} > /ran/1
        COPY src /src
        RUN cat {NONCE} > /ran/2
        """,
        (EDIT_A, REVERT_A, "echo longer > requirements.txt"),
    ),
    "ignored-file": Story(
        f"""
        COPY src /src
        RUN cat {NONCE} > /ran/1
        """,
        ("printf '**/b.in\\nsrc/deep\\n' > .dockerignore", "echo unseen > src/b.in"),
    ),
    "new-command-after-a-cached-copy": Story(
        """
        COPY table.* ./
        RUN true 1 && make -f table.mk
        """,
        (f"touch -d 2023-06-06 table.out; {NEW_COMMAND}",),
    ),
    "cache-mount": Story(
        f"""
        COPY Makefile ./
        COPY src src
        RUN --mount=type=cache,id=plain,target=/build {MAKE}
        """,
        (EDIT_A, "echo TWO > src/b.in", REVERT_A, "echo two > src/b.in"),
    ),
    "cache-mount-without-an-id": Story(
        f"""
        WORKDIR /w
        COPY . .
        RUN --mount=type=cache,target=./build/ make
        RUN --mount=type=cache,target=build cp -r build /result && cat {NONCE} > /ran/1
        """,
        (EDIT_A,),
    ),
    "cache-mount-with-bound-sources": Story(
        f"""
        RUN --mount=source=src,target=/src --mount=source=Makefile,target=/Makefile \\
            --mount=type=cache,id=bound,target=/build {MAKE}
        """,
        (EDIT_A, REVERT_A, "echo TWO > src/b.in"),
    ),
    "cache-mount-with-a-stage-of-sources": Story(
        f"""
        FROM scratch AS sources
        COPY . /
        FROM base
        COPY --from=sources / /
        RUN --mount=type=cache,id=staged,target=/build {MAKE}
        """,
        (EDIT_A, "echo TWO > src/b.in"),
    ),
    "cache-mount-with-heredocs": Story(
        f"""
        COPY Makefile ./
        COPY <<a.in <<b.in src/
        true 1
        a.in
        two
        b.in
        RUN --mount=type=cache,id=heredoc,target=/build {MAKE}
        """,
        (NEW_COMMAND,),
    ),
    "reverted-edit-and-a-new-command": Story(
        f"""
        COPY Makefile ./
        COPY src src
        RUN touch /configured
        RUN --mount=type=cache,id=reverted,target=/build true 1 && {MAKE}
        """,
        (EDIT_A, f"{REVERT_A}; {NEW_COMMAND}"),
    ),
    "cache-mounts-by-id-and-owner": Story(
        """
        RUN --mount=type=cache,id=x,target=/a --mount=type=cache,id=y,target=/b true 1; echo a >> /a/f
        RUN --mount=type=cache,id=x,target=/b --mount=type=cache,id=y,target=/a cat /b/f > /seen; ls /a >> /seen
        RUN --mount=type=cache,id=x,target=/a,uid=1001,mode=0700 stat -c '%u %a' /a >> /seen; ls /a >> /seen
        """,
        (NEW_COMMAND,),
    ),
    "cache-mount-from-a-stage": Story(
        """
        COPY src /seed
        FROM base
        RUN --mount=type=cache,id=seeded,from=first,source=/seed,target=/c \\
            true 1; echo more >> /c/a.in; cp /c/a.in /seen
        """,
        (NEW_COMMAND, EDIT_A),
    ),
    "no-cache": Story(
        f"""
        RUN --mount=type=cache,id=forced,target=/c true 1; echo line >> /c/f; cat {NONCE} > /ran/1
        RUN --mount=type=cache,id=forced,target=/c cp /c/f /seen
        """,
        (NEW_COMMAND, "echo --no-cache > ../options", "rm ../options"),
    ),
    "inherited-arguments": Story(
        """
        ARG GENOME=hg19 RELEASE=110 UNSET
        FROM base AS unrelated
        RUN echo "$GENOME" > /unrelated
        FROM first AS second
        WORKDIR /data/$GENOME
        FROM second
        ARG RELEASE
        COPY --from=unrelated /unrelated .
        RUN echo "$GENOME $RELEASE ${UNSET-unset}" > seen
        """,
        ("echo --build-arg=GENOME=hg38 --build-arg=UNSET= > ../options",),
    ),
    "inherited-arguments-and-variables": Story(
        """
        ARG A=argument C=parent
        ENV A=variable B=variable
        ARG B=argument
        FROM first
        RUN echo "$A $B $C" > /before
        ARG C=child
        ARG D=$C-$B
        ENV B=again
        RUN echo "$A $B $C $D" > /after
        """,
        ("echo --build-arg=A=1 --build-arg=B=2 --build-arg=C=3 > ../options",),
    ),
    "arguments-in-one-line": Story(
        """
        ARG A=1 B=$A
        FROM first
        RUN echo "$B" > /seen
        """,
        ("echo --build-arg=B=2 > ../options",),
    ),
    "arguments-of-siblings": Story(
        """
        ARG A=parent
        FROM first AS left
        ARG A=left B=left
        RUN echo "$A $B" > /left
        FROM first
        COPY --from=left /left /
        RUN echo "$A $B" > /right
        """,
        ("sed -i s/=parent/=edited/ Dockerfile", "echo --target=left > ../options"),
    ),
    "inherited-arguments-in-instructions": Story(
        """
        ARG NAME=a OWNER=ana
        FROM first
        COPY --chown=$OWNER src/$NAME.in /${NAME}/
        COPY <<END /text
        name=$NAME
        END
        ENV KEPT=$NAME
        USER $OWNER
        RUN --mount=source=src/$NAME.in,target=/in cat /in > /tmp/$KEPT
        """,
        ("echo --build-arg=NAME=b > ../options",),
    ),
    "argument-in-the-key": Story(
        f"""
        RUN cat {NONCE} > /ran/1
        ARG A=1
        FROM first
        RUN cat {NONCE} > /ran/2; echo "$HTTP_PROXY" > /proxy
        """,
        (
            "echo --build-arg=A=2 > ../options",
            "echo --build-arg=A=2 --build-arg=HTTP_PROXY=http://127.0.0.1:1 > ../options",
        ),
        options=("--build-arg=HTTP_PROXY=",),
    ),
    "triggers-of-a-stage": Story(
        """
        ARG A=parent
        ONBUILD COPY src/a.in /triggered
        ONBUILD RUN echo "$A" >> /triggered
        FROM first
        RUN cp /triggered /seen
        """,
        (EDIT_A,),
    ),
    "stage-that-makes-the-same-file": Story(
        f"""
        COPY src /src
        RUN cp /src/b.in /made
        FROM base
        COPY --from=first /made /
        RUN cat {NONCE} > /ran/1
        """,
        (EDIT_A, "echo TWO > src/b.in"),
    ),
    "deleted-and-replaced-files": Story(
        """
        COPY src /src
        RUN rm -r /src/deep && ln /src/a.in /hard && mv /src /moved && ln -s moved /src
        COPY src/b.in /src/a.in
        """,
        ("echo TWO > src/b.in", "rm src/link; mkdir src/link"),
    ),
    "links-between-stages": Story(
        """
        COPY src /src
        RUN ln /src/a.in /src/hard && chown -R 7:8 /src && chmod 2750 /src/deep
        FROM base
        COPY --from=first /src /kept
        COPY --from=first --chown=ana:wheel /src /owned
        """,
        ("ln -sf b.in src/link",),
    ),
    "users-and-directories": Story(
        """
        COPY --chown=ana src /n/m
        COPY ["two words/f g", "empty", "/a b/"]
        USER ana
        WORKDIR /n/m/work
        RUN true 1; id -u > uid; umask > mask
        """,
        (NEW_COMMAND,),
    ),
    "scripts-and-secrets": Story(
        f"""
        SHELL ["/bin/sh", "-ec"]
        RUN --mount=type=secret,id=key --mount=type=tmpfs,target=/scratch <<END
        cat {NONCE} > /ran/1
        wc -c < /run/secrets/key > /length
        touch /scratch/gone; true 1
        END
        """,
        ("echo longer > requirements.txt", NEW_COMMAND),
        options=("--secret=id=key,src=requirements.txt",),
    ),
}
