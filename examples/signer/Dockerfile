FROM node:26-alpine
COPY signer.ts /signer.ts
CMD ["node", "/signer.ts"]
